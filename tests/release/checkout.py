"""The checkout in which steps run. It holds only a step's inputs, so a step cannot depend on a file that its key omits.
Scenarios that share a cluster are there together, and tests/lib/test.sh checks that none refers to another.

It is a repository of its own, which borrows the objects of the real one. Git rewrites only the files that differ from
the previous step's, so cargo builds nothing twice. It has its own target/, because cargo compares modification times,
and would take a build from the real checkout for its own.
"""

import os
import re
import subprocess
from pathlib import Path

from step import RESULTS, Files

DIRECTORY = Path("target/release-check")
TREE = DIRECTORY / "tree"
# Their contents are keyed by version or by commit.
SHARED = ("target/tools", "target/releases")
# Only what describes the machine reaches a step. A variable such as SIM_SEEDS would weaken it under the same key.
MACHINE_VARIABLES = re.compile(
    r"PATH|HOME|USER|LOGNAME|SHELL|TERM|TMPDIR|TZ|LANG|LC_\w+|XDG_\w+|\w*PROXY|\w*(SSL|CERT|CA_BUNDLE)\w*"
    r"|CARGO_(HOME|BUILD_JOBS|HTTP_\w+|NET_\w+|REGISTR\w+)|RUSTUP_(HOME|DIST_SERVER|UPDATE_ROOT|AUTO_INSTALL)"
    r"|GO(ROOT|PATH|CACHE|MODCACHE|SUMDB|NOSUMDB|TOOLCHAIN)|(PIP|PYENV|NPM_CONFIG|CONDA|MAMBA)_\w+|CONDARC"
    r"|RUST_BACKTRACE|BALLAST_K8S_CACHE|KUBERNETES_FROM",
    re.IGNORECASE,
)


def machine_environment() -> dict[str, str]:
    return {name: value for name, value in os.environ.items() if MACHINE_VARIABLES.fullmatch(name)}


def git(*arguments: str, directory: Path = Path(), stdin: str = "", **variables: str) -> str:
    return subprocess.run(
        ["git", *arguments],
        cwd=directory,
        env=machine_environment() | variables,
        input=stdin,
        stdout=subprocess.PIPE,
        text=True,
        check=True,
    ).stdout.rstrip("\n")


def uncommitted_changes() -> str:
    return git("status", "--porcelain", "--", ".", f":!{RESULTS}")


def tracked_files(commit: str) -> Files:
    entries = (entry.split("\t", 1) for entry in git("ls-tree", "-r", "-z", commit).split("\0") if entry)
    return {path: " ".join(fields.split()[::2]) for fields, path in entries}


class Checkout:
    def __init__(self, commit: str) -> None:
        (TREE / "target").mkdir(parents=True, exist_ok=True)
        git("init", "--quiet", directory=TREE)
        objects = Path(git("rev-parse", "--git-path", "objects")).resolve()
        (TREE / ".git/objects/info/alternates").write_text(f"{objects}\n")
        for shared in SHARED:
            Path(shared).mkdir(exist_ok=True)
            (TREE / shared).unlink(missing_ok=True)
            (TREE / shared).symlink_to(Path(shared).resolve())
        # The binary embeds a commit. With the last one that changed its sources, other commits do not rebuild it.
        sources = git("log", "-1", "--format=%H", commit, "--", "crates", "Cargo.toml", "Cargo.lock", ":!*.md")
        self.environment = machine_environment() | {"RELEASE_CHECK": "1", "BALLAST_COMMIT": (sources or commit)[:7]}
        cargo = Path(os.environ.get("CARGO_HOME", Path.home() / ".cargo"))
        self.environment["PATH"] = f"{cargo}/bin:{TREE.resolve()}/target/tools:{os.environ['PATH']}"

    def hold(self, files: Files) -> None:
        """Makes these files the checkout's only ones, and its last commit."""
        index = (TREE / ".git/inputs").resolve()
        index.unlink(missing_ok=True)
        # Git knows the empty blob's hash, but a repository need not contain it.
        git("hash-object", "-w", "--stdin", directory=TREE)
        entries = "".join(f"{entry}\t{path}\0" for path, entry in files.items())
        git("update-index", "-z", "--index-info", directory=TREE, stdin=entries, GIT_INDEX_FILE=str(index))
        tree = git("write-tree", directory=TREE, GIT_INDEX_FILE=str(index))
        # A fixed author and date give the same inputs the same commit, which `cargo install --git` then builds once.
        author = {"NAME": "release check", "EMAIL": "release-check@example.com", "DATE": "2000-01-01T00:00:00Z"}
        variables = {f"GIT_{role}_{name}": value for role in ("AUTHOR", "COMMITTER") for name, value in author.items()}
        commit = git("commit-tree", "--no-gpg-sign", "-m", "The inputs of a step", tree, directory=TREE, **variables)
        git("read-tree", "--reset", "-u", commit, directory=TREE)
        git("update-ref", "HEAD", commit, directory=TREE)
        git("clean", "--quiet", "--force", "-d", "-x", "--exclude=/target", directory=TREE)

    def changes(self) -> str:
        """Returns what a step has changed, as a patch."""
        git("add", "--all", directory=TREE)
        return git("diff", "--cached", directory=TREE)
