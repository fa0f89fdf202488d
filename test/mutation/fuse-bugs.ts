/** Bugs of the mount's transport that speaks to the kernel. */
import type { Mutant } from "./mutant.ts";

const parts = ["test/fuse/kernel/parts.test.ts"];
const server = ["test/fuse/kernel/server.test.ts"];
const passthrough = ["test/fuse/passthrough.test.ts"];
const view = ["test/fuse/mount-view.test.ts"];
const own = ["test/fuse/control-files.test.ts"];
const messages = ["test/fuse/kernel/messages.test.ts"];

export const fuseMutants: readonly Mutant[] = [
  {
    name: "shows others what libfuse 2 calls a file that was removed while it was open",
    file: "src/fuse/hidden-files.ts",
    find: "<= maxAtOnce",
    replace: "< 0",
    suites: ["test/fuse/transports.test.ts"],
  },
  {
    name: "keeps the pages of a file that another client has changed since",
    file: "src/client/files/own-versions.ts",
    find: "if (to !== from + 1) return;",
    replace: "",
    suites: parts,
  },
  {
    name: "mixes the pages of two versions of a file",
    file: "src/fuse/kernel/page-cache.ts",
    find: "if (isBeside) return openFlag.directIo | (isWritten ? openFlag.keepCache : 0);",
    replace: "",
    suites: parts,
  },
  {
    name: "repeats the names of a directory that went on under its reader",
    file: "src/fuse/kernel/directory-stream.ts",
    find: "this.#source ??= this.#list(last)",
    replace: "this.#source ??= this.#list()",
    suites: parts,
  },
  {
    name: "answers a request twice whose program was killed",
    file: "src/fuse/kernel/in-flight.ts",
    find: "      this.#waiting.delete(unique);\n",
    replace: "",
    suites: parts,
  },
  {
    name: "forgets a program that is killed some time after another signal",
    file: "src/fuse/kernel/in-flight.ts",
    find: "this.#clock.after(lookEveryMs, () => this.interrupt(unique));",
    replace: "",
    suites: parts,
  },
  {
    name: "leaves a file open that it opened for nobody",
    file: "src/fuse/kernel/server.ts",
    find: "if (!isSent) answer.onLost?.();",
    replace: "",
    suites: server,
  },
  {
    name: "opens the file that had a name before",
    file: "src/fuse/kernel/service.ts",
    find: "{ named: !isOpen && !wasNamed }",
    replace: "{ named: isOpen && wasNamed }",
    suites: server,
  },
  {
    name: "shows times before 1970 as far ahead",
    file: "src/fuse/kernel/protocol/replies.ts",
    find: "reply.writeInt32LE(Math.floor(sec / 2 ** 32), secAt + 4);",
    replace: "reply.writeInt32LE(0, secAt + 4);",
    suites: messages,
  },
  {
    name: "keeps pages of what was written and lost",
    file: "src/fuse/kernel/service.ts",
    find: "this.#pages.forget(node);\n      throw error;",
    replace: "throw error;",
    suites: ["test/fuse/kernel/server.test.ts"],
  },
  {
    name: "takes the rights of the file that a copy is read from",
    file: "src/fuse/kernel/service.ts",
    find: "this.#privileges.beforeWrite(body.to.handle, header.uid !== 0);",
    replace: "this.#privileges.beforeWrite(body.from.handle, header.uid !== 0);",
    suites: ["test/fuse/kernel/server.test.ts"],
  },
  {
    name: "cuts a file off that has grown elsewhere when room is set aside",
    file: "src/client/write/inode-writer.ts",
    find: "return this.#size < size ? this.#truncateAlone(size) : undefined;",
    replace: "return this.#truncateAlone(size);",
    suites: ["test/client/write/inode-writer.test.ts"],
  },
  {
    name: "appends what was changed in a memory map",
    file: "src/fuse/kernel/protocol/requests.ts",
    find: " && !isOfPages",
    replace: "",
    suites: server,
  },
  {
    name: "reads zeros where another client has appended",
    file: "src/client/write/inode-writer.ts",
    find: "        targets.onLeased(taken);\n",
    replace: "",
    suites: ["test/client/inode-client.test.ts"],
  },
  {
    name: "has the kernel read a file by itself that somebody writes to",
    file: "src/fuse/kernel/passthrough.ts",
    find: "if (calls.mayBeWritten(descriptor)) return undefined;",
    replace: "",
    suites: passthrough,
  },
  {
    name: "answers who writes to a file by the node that the kernel reads by itself",
    file: "src/fuse/kernel/passthrough.ts",
    find: "if (isReader && standing.local.version === version) return",
    replace: "if (handle > 0) return",
    suites: passthrough,
  },
  {
    name: "lets a mount of a directory reach what is above it",
    file: "src/fuse/mount-view.ts",
    find: "return inode === rootInodeId ? this.#view.root : inode;",
    replace: "return inode;",
    suites: view,
  },
  {
    name: "leaves root his power on a mount that squashes him",
    file: "src/fuse/mount-view.ts",
    find: "const by = caller.uid === 0 && rootAs !== undefined",
    replace: "const by = caller.uid === -1 && rootAs !== undefined",
    suites: view,
  },
  {
    name: "takes another mount's readiness for its own",
    file: "src/cli/fuse-mounts/background.ts",
    find: "if (ready.supervisorPid === pid) return ready;",
    replace: "if (pid !== undefined) return ready;",
    suites: ["test/cli/fuse-mounts.test.ts"],
  },
  {
    name: "hides what the namespace has by the name of the mount's own files",
    file: "src/fuse/control-files.ts",
    find: "      return await this.below.lookup(parent, name);\n",
    replace: "      return statusOf(directoryInode);\n",
    suites: own,
  },
  {
    name: "keeps any number of lines for who reads the access log slowly",
    file: "src/fuse/activity.ts",
    find: "if (this.#waitingBytes + line.length > waitingLimitBytes) {",
    replace: "if (line.length > waitingLimitBytes) {",
    suites: own,
  },
  {
    name: "answers a read from memory before a write to its bytes",
    file: "src/fuse/kernel/service.ts",
    find: "return isInTurn && ",
    replace: "return ",
    suites: server,
  },
  {
    name: "leaves a part of a failed answer in the pipe for the next one",
    file: "src/fuse/kernel/splicer.ts",
    find: "else this.#fail();",
    replace: "",
    suites: ["test/fuse/kernel/splicer.test.ts"],
  },
];
