"""Writes numbered rows to MongoDB or MySQL and verifies that the acknowledged ones exist.

`write` appends "ID TIME" to the ledger after each durable commit, until it receives SIGTERM.
It never retries, so any error that the database reports fails the run.
"""

import argparse
import hashlib
import itertools
import signal
import socket
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pymongo
import pymysql

ROW_BYTES = 4096
ROWS_PER_COMMIT = 5
TIMEOUT_SECONDS = 180

type Row = tuple[int, bytes]


class MongoDB:
    def __init__(self, host: str) -> None:
        client = pymongo.MongoClient(
            host,
            directConnection=True,
            journal=True,
            retryWrites=False,
            connectTimeoutMS=TIMEOUT_SECONDS * 1000,
            socketTimeoutMS=TIMEOUT_SECONDS * 1000,
        )
        self.database = client["test"]

    def version(self) -> str:
        return self.database.command("buildInfo")["version"]

    def insert(self, rows: list[Row]) -> None:
        self.database["items"].insert_many({"_id": key, "payload": data} for key, data in rows)

    def rows(self) -> Iterator[Row]:
        return ((row["_id"], row["payload"]) for row in self.database["items"].find())

    def corruption(self) -> list[str]:
        report = self.database.command("validate", "items", full=True)
        return [] if report["valid"] else [str(report["errors"])]


class MySQL:
    def __init__(self, host: str) -> None:
        connection = pymysql.connect(
            host=host, user="test", database="test", autocommit=True, read_timeout=TIMEOUT_SECONDS
        )
        self.cursor = connection.cursor()

    def version(self) -> str:
        self.cursor.execute("SELECT VERSION()")
        return self.cursor.fetchone()[0]

    def insert(self, rows: list[Row]) -> None:
        self.cursor.executemany("INSERT INTO items VALUES (%s, %s)", rows)

    def rows(self) -> Iterator[Row]:
        self.cursor.execute("SELECT id, payload FROM items")
        return iter(self.cursor)

    def corruption(self) -> list[str]:
        self.cursor.execute("CHECK TABLE items")
        return [message for *_, message in self.cursor if message != "OK"]


type Database = MongoDB | MySQL
ENGINES = {"mongodb": MongoDB, "mysql": MySQL}


def payload(key: int) -> bytes:
    """Returns incompressible content that depends only on the key."""
    return hashlib.shake_128(str(key).encode()).digest(ROW_BYTES)


def write(database: Database, ledger: Path, first: int, rate: int) -> None:
    with ledger.open("a") as output:
        for start in itertools.count(first, ROWS_PER_COMMIT):
            next_commit = time.monotonic() + ROWS_PER_COMMIT / rate
            keys = range(start, start + ROWS_PER_COMMIT)
            database.insert([(key, payload(key)) for key in keys])
            now = time.monotonic()
            output.writelines(f"{key} {now:.3f}\n" for key in keys)
            output.flush()
            if signal.sigtimedwait([signal.SIGTERM], max(0, next_commit - now)):
                return


def alternate(database: Database, timeline: Path, peer: tuple[str, int]) -> None:
    """Commits row 1, has the peer store and echo line 1, commits row 2, and so on until it is killed.

    The timeline gets the milliseconds since 1970 before each write, when all earlier ones are acknowledged.
    """
    with socket.create_connection(peer, TIMEOUT_SECONDS) as connection, timeline.open("a") as output:
        responses = connection.makefile("rb")
        for key in itertools.count(1):
            print(time.time_ns() // 1_000_000, file=output, flush=True)
            database.insert([(key, payload(key))])
            print(time.time_ns() // 1_000_000, file=output, flush=True)
            line = f"{key}\n".encode()
            connection.sendall(line)
            if responses.readline() != line:
                sys.exit(f"the peer did not acknowledge line {key}")


def read_ledger(ledger: Path) -> set[int]:
    return {int(line.split()[0]) for line in ledger.read_text().splitlines()}


def verify(database: Database, required: set[int], optional: set[int]) -> list[str]:
    """Returns the problems found. Rows that are neither required nor optional must not exist."""
    if not required:
        return ["the ledger is empty"]
    intact = {key: data == payload(key) for key, data in database.rows()}
    wrong = {
        "missing": required - intact.keys(),
        "unexpected": intact.keys() - required - optional,
        "corrupt": {key for key, good in intact.items() if not good},
    }
    problems = [f"{len(keys)} rows {kind}, first {min(keys)}" for kind, keys in wrong.items() if keys]
    return problems + database.corruption()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("engine", choices=ENGINES)
    parser.add_argument("host")
    commands = parser.add_subparsers(dest="command", required=True)
    commands.add_parser("version")
    writing = commands.add_parser("write")
    writing.add_argument("ledger", type=Path)
    writing.add_argument("--first", type=int, default=1, help="ID of the first row")
    writing.add_argument("--rate", type=int, required=True, help="maximum rows per second")
    alternating = commands.add_parser("alternate")
    alternating.add_argument("timeline", type=Path)
    alternating.add_argument("peer")
    alternating.add_argument("port", type=int)
    verifying = commands.add_parser("verify")
    verifying.add_argument("ledger", type=Path, nargs="+")
    verifying.add_argument("--optional", type=Path, help="ledger of rows that may also exist")
    options = parser.parse_args()

    if options.command == "write":
        if options.rate < 1:
            parser.error("--rate must be at least 1")
        # Blocked before the driver starts its threads, so that SIGTERM is seen only between commits.
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
    database = ENGINES[options.engine](options.host)
    match options.command:
        case "version":
            print(database.version())
        case "write":
            write(database, options.ledger, options.first, options.rate)
        case "alternate":
            alternate(database, options.timeline, (options.peer, options.port))
        case "verify":
            required = set().union(*map(read_ledger, options.ledger))
            optional = read_ledger(options.optional) if options.optional else set()
            if problems := verify(database, required, optional):
                sys.exit("\n".join(problems))


if __name__ == "__main__":
    main()
