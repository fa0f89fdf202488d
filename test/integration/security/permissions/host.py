"""Acts on host directories as other users, so that the kernel decides what each of them may do.

Reads one JSON request per line, [function, argument...], and prints one JSON result for each.
"""

import contextlib
import errno
import json
import os
import shutil
import stat
import subprocess
import sys


@contextlib.contextmanager
def acting_as(user):
    os.setgroups(user["groups"])
    os.setresgid(user["gid"], user["gid"], 0)
    os.setresuid(user["uid"], user["uid"], 0)
    try:
        yield
    finally:
        os.setresuid(0, 0, 0)
        os.setresgid(0, 0, 0)


def write(path, flags, mode, token):
    with open(os.open(path, os.O_WRONLY | os.O_CREAT | flags, mode), "w") as file:
        file.write(token)


def perform(root, step):
    """Runs a `Step` of steps.ts. Returns the name of its error, or None."""
    kind, mode, token = step["kind"], step["mode"], step["token"]
    path, other = (os.path.join(root, step[key]) for key in ("path", "other"))
    try:
        with acting_as(step["user"]):
            if kind in ("write", "append"):
                write(path, os.O_TRUNC if kind == "write" else os.O_APPEND, mode, token)
            elif kind == "mkdir":
                os.mkdir(path, mode)
            elif kind == "unlink":
                os.unlink(path)
            elif kind == "removeTree":
                (shutil.rmtree if os.path.isdir(path) else os.unlink)(path)
            elif kind == "rename":
                os.rename(path, other)
            elif kind == "link":
                os.link(path, other)
            elif kind == "chmod":
                os.chmod(path, mode)
            elif kind in ("chown", "chgrp"):
                os.chown(path, step["uid"] if kind == "chown" else -1, step["gid"])
            else:
                os.setxattr(path, f"system.posix_acl_{kind}", bytes.fromhex(step["acl"]))
    except OSError as error:
        return errno.errorcode[error.errno]
    return None


def abilities(path, status, users):
    is_directory = stat.S_ISDIR(status.st_mode)
    search = os.X_OK if is_directory else 0
    found = []
    for user in users:
        uid = user["uid"]
        with acting_as(user):
            may_write = os.access(path, os.W_OK | search)
            may = {
                "read": os.access(path, os.R_OK | search),
                "write": may_write,
                "search": is_directory and os.access(path, os.X_OK),
                "evict": is_directory and may_write and not status.st_mode & stat.S_ISVTX,
                "chmod": status.st_uid == uid and os.access(path, os.F_OK),
            }
        found += [f"{uid} may {name}" for name in may if may[name]]
    return found


def survey(root, users):
    """Returns a `HostEntry` of twins.ts for the root and everything below it."""
    entries = []
    for directory, _, names in os.walk(root):
        names = [name for name in names if not name.startswith(".weir-tmp-")]
        if ".weir-tmp-" in directory:
            continue
        for path in [directory] + [os.path.join(directory, name) for name in names]:
            with contextlib.ExitStack() as stack:
                descriptor = os.open(path, os.O_RDONLY)
                stack.callback(os.close, descriptor)
                status = os.fstat(descriptor)
                own = abilities(f"/proc/self/fd/{descriptor}", status, users)
                if path == directory:
                    tokens = [name for name in names if name.startswith("id-")]
                else:
                    tokens = os.read(descriptor, 65536).decode().replace("\0", "").split()
                    own.append(f"owner is {status.st_uid}")
                    own += [f"has bit {bit:o}" for bit in (0o4000, 0o2000) if status.st_mode & bit]
            by_path = abilities(path, status, users)
            entries.append(dict(path=path[len(root) :], tokens=tokens, own=own, byPath=by_path))
    return entries


def copy(source, target):
    shutil.rmtree(target, ignore_errors=True)
    # Weir may remove one of its hidden files meanwhile. A second attempt no longer finds it.
    if subprocess.run(["cp", "-aT", source, target], capture_output=True).returncode != 0:
        subprocess.run(["cp", "-aT", source, target], check=True)


os.umask(0)
for line in sys.stdin:
    name, *arguments = json.loads(line)
    result = {"perform": perform, "survey": survey, "copy": copy}[name](*arguments)
    print(json.dumps(result), flush=True)
