#!/usr/bin/env python3
"""Requests a directory delegation in an NFS 4.1 session, as Linux 6.19 does, and prints the status.

    dir_delegation.py ADDRESS PORT

10004 is NFS4ERR_NOTSUPP, which clients ignore. 10044 is NFS4ERR_OP_ILLEGAL, which gives them I/O errors.
RFC 5531 and RFC 8881, section 18, define the messages.
"""

import os
import socket
import struct
import sys

PUTROOTFH, EXCHANGE_ID, CREATE_SESSION, DESTROY_SESSION = 24, 42, 43, 44
GET_DIR_DELEGATION, SEQUENCE, DESTROY_CLIENTID = 46, 53, 57


def words(*values: int) -> bytes:
    return struct.pack(f">{len(values)}I", *values)


def compound(connection: socket.socket, *operations: bytes) -> tuple[int, bytes]:
    """Returns the last operation's status and the first one's result."""
    header = os.urandom(4) + words(0, 2, 100003, 4, 1)
    root_credentials = words(1, 20, 0, 0, 0, 0, 0, 0, 0)
    call = header + root_credentials + words(0, 1, len(operations)) + b"".join(operations)
    connection.sendall(words(1 << 31 | len(call)) + call)
    with connection.makefile("rb") as stream:
        reply = stream.read(int.from_bytes(stream.read(4), "big") & 0xFFFF)
    if reply[4:24] != words(1, 0, 0, 0, 0):
        sys.exit(f"the call was not accepted: {reply.hex()}")
    status, _, count = struct.unpack(">3I", reply[24:36])
    if count != len(operations):
        sys.exit(f"operation {count} of {len(operations)} failed with status {status}")
    return status, reply[44:]


def require(connection: socket.socket, operation: int, arguments: bytes) -> bytes:
    status, result = compound(connection, words(operation) + arguments)
    if status != 0:
        sys.exit(f"operation {operation} failed with status {status}")
    return result


def main(address: str, port: str) -> None:
    with socket.create_connection((address, int(port)), timeout=30) as connection:
        owner = os.urandom(8) + words(8) + os.urandom(4).hex().encode()
        exchanged = require(connection, EXCHANGE_ID, owner + words(0, 0, 0))
        client, sequence = exchanged[:8], exchanged[8:12]
        channel = words(0, 65536, 65536, 4096, 8, 4, 0)
        callback = words(0x40000000, 1, 0)
        session = require(connection, CREATE_SESSION, client + sequence + words(0) + 2 * channel + callback)[:16]
        request = words(GET_DIR_DELEGATION) + bytes(40)
        status, _ = compound(connection, words(SEQUENCE) + session + words(1, 0, 0, 0), words(PUTROOTFH), request)
        # Otherwise the next server would wait for this client to reclaim its locks.
        require(connection, DESTROY_SESSION, session)
        require(connection, DESTROY_CLIENTID, client)
        print(status)


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    main(sys.argv[1], sys.argv[2])
