"""Write TensorBoard event files without TensorBoard, for cases that the files in `events/` cannot show.

As a program, it appends `TAG:STEP:VALUE` points to a new file in a directory. It imports only the standard library.
"""

import os
import socket
import struct
import sys
import time


def checksum(data: bytes) -> bytes:
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ 0x82F63B78 * (crc & 1)
    crc ^= 0xFFFFFFFF
    return struct.pack("<I", ((crc >> 15 | crc << 17) + 0xA282EAD8) % 2**32)


def varint(number: int) -> bytes:
    number %= 2**64
    return bytes([number]) if number < 128 else bytes([number % 128 + 128]) + varint(number >> 7)


def field(number: int, content: bytes) -> bytes:
    return varint(number << 3 | 2) + varint(len(content)) + content


def record(content: bytes, step: int = 0, at_s: float = 0) -> bytes:
    message = b"\x09" + struct.pack("<d", at_s or time.time()) + b"\x10" + varint(step) + content
    length = struct.pack("<Q", len(message))
    return length + checksum(length) + message + checksum(message)


def start(at_s: float = 0) -> bytes:
    return record(field(3, b"brain.Event:2"), at_s=at_s)


def value(tag: str, number: float) -> bytes:
    return field(1, field(1, tag.encode()) + b"\x15" + struct.pack("<f", number))


def scalar(tag: str, step: int, number: float) -> bytes:
    return record(field(5, value(tag, number)), step)


def file_name(pid: int = 0, host: str = "") -> str:
    return f"events.out.tfevents.{int(time.time())}.{host or socket.gethostname()}.{pid or os.getpid()}.0"


if __name__ == "__main__":
    os.makedirs(sys.argv[1], exist_ok=True)
    points = [argument.split(":") for argument in sys.argv[2:]]
    with open(os.path.join(sys.argv[1], file_name()), "wb") as file:
        file.write(start() + b"".join(scalar(tag, int(step), float(number)) for tag, step, number in points))
