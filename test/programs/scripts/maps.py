"""Reads and writes a file at random offsets through mmap and descriptors, as numpy does."""

import hashlib
import mmap
import os
import random

random.seed(7)
size = (1 if os.environ["SHORT"] else 64) * 1024 * 1024 + 123
wanted = bytearray(size)


def change(target):
    at = random.randrange(size - 5000)
    data = random.randbytes(random.randrange(1, 5000))
    target[at : at + len(data)] = data
    wanted[at : at + len(data)] = data


def content():
    with open("array", "rb") as file:
        return file.read()


with open("array", "w+b") as file:
    file.truncate(size)
    with mmap.mmap(file.fileno(), size) as array:
        for _ in range(400):
            change(array)
        assert array[:] == wanted, "a map reads what was written to it"
        array.flush()
        assert content() == wanted, "others read what was written to a map"
        with open("array", "r+b") as other:
            other.seek(1000)
            other.write(b"beside the map")
            wanted[1000:1014] = b"beside the map"
        assert array[1000:1014] == b"beside the map", "a map shows what others write"
        for _ in range(100):
            change(array)
assert content() == wanted, "what was written to a map is there when it is closed"

with open("array", "rb") as file:
    with mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as array:
        own = mmap.mmap(
            file.fileno(), 0, flags=mmap.MAP_PRIVATE, prot=mmap.PROT_READ | mmap.PROT_WRITE
        )
        own[0:7] = b"private"
        for _ in range(2000):
            at = random.randrange(size - 100)
            assert array[at : at + 100] == wanted[at : at + 100]
        assert array[0:7] == wanted[0:7]
        own.close()

# Close the descriptor before the mapping.
file = open("closed", "w+b")
file.truncate(100_000)
array = mmap.mmap(file.fileno(), 100_000)
file.close()
array[99_990:99_995] = b"still"
array.close()
with open("closed", "rb") as file:
    assert file.read()[99_990:99_995] == b"still"

# libfuse 2 cannot distinguish writes of mapped pages from appends.
if os.environ["TRANSPORT"] != "native":
    with open("closed", "a+b") as file:
        with mmap.mmap(file.fileno(), 0) as array:
            array[0:5] = b"first"
        file.write(b"appended")
        file.seek(0)
        content = file.read()
        assert len(content) == 100_008 and content[:5] == b"first" and content[-8:] == b"appended"
print(hashlib.sha256(wanted).hexdigest())
