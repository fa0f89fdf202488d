/** Bugs of the locks that programs take. */
import type { Mutant } from "./mutant.ts";

const lists = ["test/rpc/posix/locks.test.ts"];
const state = ["test/master/state/sessions/locks.test.ts"];
const client = ["test/client/files/file-locks.test.ts"];
const pages = ["test/fuse/kernel/parts.test.ts"];
const server = ["test/fuse/kernel/server.test.ts"];

export const lockMutants: readonly Mutant[] = [
  {
    name: "lets others read what somebody has locked to write",
    file: "src/rpc/posix/locks.ts",
    find: "(lock.isExclusive || other.isExclusive) &&",
    replace: "lock.isExclusive &&",
    suites: lists,
  },
  {
    name: "leaves who waits without a lock that is free",
    file: "src/master/state/sessions/locks.ts",
    find: "      if (had === undefined) return true;",
    replace: "      if (had?.length !== -1) return true;",
    suites: state,
  },
  {
    name: "leaves who waits behind one who gets less than he has",
    file: "src/master/state/sessions/locks.ts",
    find: "      free.push(...had);\n",
    replace: "",
    suites: state,
  },
  {
    name: "gives more locks on a file to those who wait than it may have",
    file: "src/master/state/sessions/locks.ts",
    find: "    if (size > Math.max(maxHeld, this.#all.size)) return undefined;\n",
    replace: "",
    suites: state,
  },
  {
    name: "makes more and more locks of one by taking parts out of it",
    file: "src/master/state/sessions/locks.ts",
    find: "  if (!isSpaceFor(left, held)) refuse(",
    replace: "  if (left.length < 0) refuse(",
    suites: state,
  },
  {
    name: "has two programs wait for each other for ever",
    file: "src/master/state/sessions/locks.ts",
    find: 'if (family === "fcntl" && closesCircle(',
    replace: 'if (family === "flock" && closesCircle(',
    suites: state,
  },
  {
    name: "takes a wait that is over for a lock",
    file: "src/client/files/file-locks.ts",
    find: "if (isHeld) return this.#followed(status);",
    replace: "if (isHeld || id === 1) return this.#followed(status);",
    suites: client,
  },
  {
    name: "keeps a lock of which no program knows",
    file: "src/client/files/file-locks.ts",
    find: "this.#giveBack(inode, lock, wait);",
    replace: "",
    suites: client,
  },
  {
    name: "takes a program's old lock with a new one that it does not get",
    file: "src/client/files/file-locks.ts",
    find: "        for (const each of before) lockOwners.hold(inode, each);\n        this.",
    replace: "        this.",
    suites: client,
  },
  {
    name: "takes files from programs that only asked for a lock",
    file: "src/client/files/lock-owners.ts",
    find: "if (lost.some(([, { held }]) => held.length > 0)) inodes.push(inode);",
    replace: "if (lost.length > 0) inodes.push(inode);",
    suites: client,
  },
  {
    name: "shows who gets a lock the file as it was before",
    file: "src/client/files/file-locks.ts",
    find: "this.#shared.files.get(status.inode)?.committed(status);",
    replace: "",
    suites: client,
  },
  {
    name: "gives a lock away before what was written under it is there",
    file: "src/client/files/file-locks.ts",
    find: "    await this.#publish(inode);\n    const before",
    replace: "    const before",
    suites: client,
  },
  {
    name: "forgets locks that the masters refuse to take away",
    file: "src/client/files/file-locks.ts",
    find: 'if (hasCode(error, "TooManyLocks")) for (const each of before) lockOwners.hold(inode, each);',
    replace: 'if (hasCode(error, "TooManyLocks")) lockOwners.drop(inode, range);',
    suites: client,
  },
  {
    name: "lets a program write under a lock that it has lost with the session",
    file: "src/client/session.ts",
    find: "for (const listener of this.#shared.onExpired) listener(open.id);",
    replace: "",
    suites: client,
  },
  {
    name: "reads from the kernel what was there before another mount wrote under a lock",
    file: "src/fuse/kernel/page-cache.ts",
    find: "await drop();",
    replace: "",
    suites: pages,
  },
  {
    name: "leaves a lock for ever that came after another thread had closed the file",
    file: "src/fuse/kernel/locks.ts",
    find: 'if (wanted.family === "fcntl") this.#enter(node, body);\n    const giveBack',
    replace: "const giveBack",
    suites: server,
  },
  {
    name: "leaves the locks of a program that has closed the file",
    file: "src/fuse/kernel/locks.ts",
    find: 'await this.#operations.unlock(node, allOf("fcntl", owner));',
    replace: "",
    suites: server,
  },
];
