#!/usr/bin/env python3
"""Checks the module structure of the crates, and prints the results as `cargo test` does.

Top-level modules must not form an import cycle. In the layered crates, a type's `impl` blocks must
also stay in the type's own top-level module. Test code and the crate root are not checked.
"""

import graphlib
import re
import sys
from collections.abc import Iterator
from pathlib import Path

CRATES = Path(__file__).resolve().parent.parent / "crates"
LAYERED = ("pool", "replica")
ACYCLIC = (*LAYERED, "ballast", "local", "operator", "backup", "backup-k8s", "dashboard", "kubectl", "overview")

NOT_CODE = re.compile(r"""//[^\n]*|'"'|"(?:\\.|[^"\\])*\"""", re.DOTALL)
TEST_MODULE = re.compile(r"^#\[cfg\(test\)\]\n(?:pub\(crate\) )?mod (\w+)(;| \{.*?^\})", re.DOTALL | re.MULTILINE)
PATH = re.compile(r"\b(crate::|(?:super::)+)(\w+|\{[^;]*\})")
TYPE = re.compile(r"^(?:pub(?:\(\w+\))? )?(?:struct|enum) (\w+)", re.MULTILINE)
IMPL = re.compile(r"^impl(?:<.*?>)? (?:\w+::)*(\w+)(?:<[^>\n]*>)? \{", re.MULTILINE)


def sources(file: Path, module: tuple[str, ...] = ()) -> Iterator[tuple[tuple[str, ...], str]]:
    """Yields the path and code of a module and of its descendants."""
    code = TEST_MODULE.sub("", NOT_CODE.sub("", file.read_text()))
    yield module, code
    folder = file.parent if file.stem in ("lib", "main", "mod") else file.with_suffix("")
    for name in re.findall(r"^(?:pub(?:\(\w+\))? )?mod (\w+);", code, re.MULTILINE):
        child = folder / f"{name}.rs"
        yield from sources(child if child.exists() else folder / name / "mod.rs", (*module, name))


def root_names(module: tuple[str, ...], code: str) -> Iterator[str]:
    """Yields the names that a module looks up in the crate root."""
    for prefix, rest in PATH.findall(code):
        if prefix == "crate::" or prefix.count("super") >= len(module):
            group = rest.removeprefix("{").removesuffix("}")
            while re.search(r"\{[^{}]*\}", group):
                group = re.sub(r"\{[^{}]*\}", "", group)
            yield from re.findall(r"(?:^|,)\s*(\w+)", group)


def problems(source: Path, layered: bool) -> list[str]:
    root = source / "lib.rs" if (source / "lib.rs").exists() else source / "main.rs"
    (_, root_code), *modules = sources(root)
    graph: dict[str, set[str]] = {module[0]: set() for module, _ in modules}
    # A name that the root re-exports counts as an import from its module.
    home = {name: top for top, names in re.findall(r"\buse (\w+)::([^;]*);", root_code) for name in re.findall(r"\w+", names)}
    home |= {top: top for top in graph}
    types = {(module[0], name) for module, code in modules for name in TYPE.findall(code)}
    found = []
    for module, code in modules:
        graph[module[0]] |= {home[name] for name in root_names(module, code) if name in home} - {module[0]}
        foreign = [name for name in IMPL.findall(code) if layered and (module[0], name) not in types]
        found += [f"{'::'.join(module)} has an impl block for {name}, which is defined elsewhere" for name in foreign]
    try:
        graphlib.TopologicalSorter(graph).prepare()
    except graphlib.CycleError as error:
        found.append("import cycle: " + " imports ".join(reversed(error.args[1])))
    return found


def main(crates: Path) -> int:
    failed = 0
    for crate in ACYCLIC:
        found = problems(crates / crate / "src", crate in LAYERED)
        print(f"test layers of {crate} ... {'FAILED' if found else 'ok'}", *found, sep="\n  ")
        failed += bool(found)
    print(f"test result: {'FAILED' if failed else 'ok'}. {len(ACYCLIC) - failed} passed; {failed} failed; 0 ignored")
    return int(failed > 0)


if __name__ == "__main__":
    sys.exit(main(CRATES))
