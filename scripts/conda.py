"""Creates an environment from conda-forge with py-rattler: conda.py PREFIX PACKAGE..."""

import asyncio
import os
import sys

from rattler import VirtualPackage, install, solve


async def create(prefix: str, packages: list[str]) -> None:
    records = await solve(["conda-forge"], packages, virtual_packages=VirtualPackage.detect())
    await install(records, target_prefix=prefix, show_progress=False)


if __name__ == "__main__":
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    asyncio.run(create(sys.argv[1], sys.argv[2:]))
    # py-rattler's threads may outlive the call and crash the interpreter's shutdown, so skip that.
    os._exit(0)
