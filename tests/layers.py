#!/usr/bin/env python3
"""Checks the structure that docs/ARCHITECTURE.md describes, and prints the results as `cargo test` does.

- A crate depends only on crates in earlier rows of the table "Crate layer".
- A top-level module of a layered crate imports only from earlier rows of that crate's table, or from
  its own row. A type's `impl` blocks stay in its own top-level module.
- The top-level modules of a crate form no import cycle.
- No two files import each other, unless one's module contains the other.

Test code, dev-dependencies, crate roots and `compat` modules are not checked.
"""

import graphlib
import re
import sys
import tempfile
import tomllib
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
LAYERED = ("pool", "replica")

NOT_CODE = re.compile(r"""//[^\n]*|'\\?"'|\br#".*?"#|"(?:\\.|[^"\\])*\"""", re.DOTALL)
TEST_MODULE = re.compile(r"^#\[cfg\(test\)\]\n(?:pub(?:\(\w+\))? )?mod (\w+)(;| \{.*?^\})", re.DOTALL | re.MULTILINE)
USE = re.compile(r"\buse ([^;]+);")
INLINE_PATH = re.compile(r"(?<!\(in )\b(?:crate|super)(?:::\w+)+")
TYPE = re.compile(r"^(?:pub(?:\([^)]+\))? )?(?:struct|enum) (\w+)", re.MULTILINE)
IMPL = re.compile(r"^impl(?:<.*?>)? (?:\w+::)*(\w+)(?:<[^>\n]*>)? \{", re.MULTILINE)

Module = tuple[str, ...]


def sources(file: Path, module: Module = ()) -> Iterator[tuple[Module, str]]:
    """Yields the path and code of a module and of its descendants."""
    code = TEST_MODULE.sub("", NOT_CODE.sub("", file.read_text()))
    yield module, code
    folder = file.parent if file.stem in ("lib", "main", "mod") else file.with_suffix("")
    for name in re.findall(r"^(?:pub(?:\([^)]+\))? )?mod (\w+);", code, re.MULTILINE):
        child = folder / f"{name}.rs"
        yield from sources(child if child.exists() else folder / name / "mod.rs", (*module, name))


def used_paths(code: str) -> Iterator[tuple[str, Module]]:
    """Yields each name that a `use` declaration binds, with its path as written."""
    for tree in USE.findall(code):
        prefixes: list[Module] = [()]
        path: Module = ()
        alias = ""
        for token in re.findall(r"as \w+|\w+|[{},*]", tree + ","):
            if token == "{":
                prefixes.append(prefixes[-1] + path)
                path = ()
            elif token in ",}":
                if path:
                    whole = tuple(part for part in prefixes[-1] + path if part != "self")
                    yield alias or whole[-1], whole
                path, alias = (), ""
                if token == "}":
                    prefixes.pop()
            elif token.startswith("as "):
                alias = token[3:]
            else:
                path += (token,)


class Crate:
    """The modules of a crate, and the imports between them."""

    def __init__(self, source: Path) -> None:
        self.code = dict(sources(source / "lib.rs" if (source / "lib.rs").exists() else source / "main.rs"))
        self.names = {module: dict(used_paths(code)) for module, code in self.code.items()}

    def home(self, module: Module, path: Module, depth: int = 0) -> Module | None:
        """The module that defines `path`, following re-exports. None for another crate's item."""
        if path[0] not in ("crate", "super") and (*module, path[0]) not in self.code:
            return None
        for at, part in enumerate(path):
            if part == "crate":
                module = ()
            elif part == "super":
                module = module[:-1]
            elif (*module, part) in self.code:
                module += (part,)
            elif part in self.names[module] and depth < 8:
                return self.home(module, self.names[module][part] + path[at + 1 :], depth + 1)
            else:
                break
        return module

    def imports(self) -> set[tuple[Module, Module]]:
        found = set()
        for module, code in self.code.items():
            paths = [path for _, path in used_paths(code)]
            paths += [tuple(path.split("::")) for path in INLINE_PATH.findall(USE.sub("", code))]
            found |= {(module, home) for path in paths if (home := self.home(module, path))}
        return {(a, b) for a, b in found if a and a != b and "compat" not in (a[0], b[0])}


def ranks(architecture: str, heading: str) -> dict[str, int]:
    """The row of each name in the first column of the table with this heading."""
    rows = architecture.split(f"| {heading} |")[1].split("\n\n")[0].splitlines()[2:]
    return {name: rank for rank, row in enumerate(rows) for name in re.findall(r"`([\w-]+)`", row.split("|")[1])}


def dependency_problems(folder: Path, rank: dict[str, int]) -> Iterator[str]:
    if folder.name not in rank:
        yield "the crate is not in the table of crate layers"
        return
    for package in tomllib.loads((folder / "Cargo.toml").read_text()).get("dependencies", {}):
        if package.startswith("ballast-") and rank.get(package.removeprefix("ballast-"), len(rank)) >= rank[folder.name]:
            yield f"depends on {package}, which is not in a lower layer"


def cycle_problems(crate: Crate) -> Iterator[str]:
    imports = crate.imports()
    for a, b in sorted(imports):
        if a < b and (b, a) in imports and b[: len(a)] != a:
            yield f"{'::'.join(a)} and {'::'.join(b)} import each other"
    order: graphlib.TopologicalSorter[str] = graphlib.TopologicalSorter()
    for a, b in sorted(imports):
        if a[0] != b[0]:
            order.add(a[0], b[0])
    try:
        order.prepare()
    except graphlib.CycleError as error:
        yield "import cycle: " + " imports ".join(reversed(error.args[1]))


def layer_problems(crate: Crate, rank: dict[str, int]) -> Iterator[str]:
    modules = {module: code for module, code in crate.code.items() if module and module[0] != "compat"}
    for top in sorted({module[0] for module in modules} - rank.keys()):
        yield f"{top} is not in the table of layers"
    for a, b in sorted(crate.imports()):
        if rank.get(b[0], 0) > rank.get(a[0], len(rank)):
            yield f"{'::'.join(a)} imports {'::'.join(b)}, which is in a higher layer"
    types = {(module[0], name) for module, code in modules.items() for name in TYPE.findall(code)}
    for module, code in modules.items():
        for name in IMPL.findall(code):
            if (module[0], name) not in types:
                yield f"{'::'.join(module)} has an impl block for {name}, which is defined elsewhere"


def problems(folder: Path, architecture: str) -> list[str]:
    crate = Crate(folder / "src")
    found = [*dependency_problems(folder, ranks(architecture, "Crate layer")), *cycle_problems(crate)]
    if folder.name in LAYERED:
        found += layer_problems(crate, ranks(architecture, f"{folder.name.capitalize()} layer"))
    return found


def self_test(architecture: str) -> list[str]:
    """Checks a crate that breaks each rule, and returns the problems that were missed."""
    files = {
        "Cargo.toml": "[dependencies]\nballast-replica = '1'",
        "src/lib.rs": "mod format;\nmod state;\nmod stray;\npub use state::State;",
        "src/format.rs": "use crate::{State as S};\nimpl State {\n}",
        "src/state.rs": "pub struct State;\nfn f() { super::format::g() }",
        "src/stray.rs": "",
    }
    with tempfile.TemporaryDirectory() as directory:
        folder = Path(directory) / "pool"
        (folder / "src").mkdir(parents=True)
        for name, text in files.items():
            (folder / name).write_text(text)
        found = "\n".join(problems(folder, architecture))
    expected = ("on ballast-replica", "each other", "import cycle", "stray is not", "higher layer", "impl block")
    return [f"missed: {text}" for text in expected if text not in found]


def main(root: Path) -> int:
    architecture = (root / "docs/ARCHITECTURE.md").read_text()
    results = {"the layer check finds each kind of problem": self_test(architecture)}
    for manifest in sorted(root.glob("crates/*/Cargo.toml")):
        results[f"layers of {manifest.parent.name}"] = problems(manifest.parent, architecture)
    for title, found in results.items():
        print(f"test {title} ... {'FAILED' if found else 'ok'}", *found, sep="\n  ")
    failed = sum(map(bool, results.values()))
    print(f"test result: {'FAILED' if failed else 'ok'}. {len(results) - failed} passed; {failed} failed; 0 ignored")
    return int(failed > 0)


if __name__ == "__main__":
    sys.exit(main(ROOT))
