import assert from "node:assert/strict";
import { eventsOf } from "../../../src/lineage/trace/strace-log.ts";
import { touchedFiles } from "../../../src/lineage/trace/touched-files.ts";

/** Parses strace lines with plain-text paths. The program starts in the mount root, /m. */
function touched(...lines: string[]) {
  const inHex = (text: string) => Buffer.from(text).toString("hex").replace(/../g, "\\x$&");
  const log = lines.map((line) =>
    line.replace(/"[^"]*"|<[^>]*>/g, (all) => all[0]! + inHex(all.slice(1, -1)) + all.at(-1)!),
  );
  return touchedFiles(eventsOf(log, "/m"), "/m");
}
const read = (path: string) => `1 openat(AT_FDCWD</m>, "link", O_RDONLY) = 3<${path}>`;
const write = (path: string) => `1 open("link", O_WRONLY|O_CREAT, 0666)   = 3<${path}>`;

describe("the files of a traced program", () => {
  it("are those on the mount that it has opened or run, wherever links led", () => {
    const run = '1 execve("./tool", ["./tool", "x"], 0x7f /* 5 vars */) = 0';
    assert.deepEqual(
      touched(run, read("/m/a) = 1"), read("/more/b"), write("/m/d/c"), write("/c")),
      {
        inputs: ["/a) = 1", "/tool"],
        outputs: ["/d/c"],
        directories: ["/d"],
        changed: [],
        listed: [],
        made: [],
      },
    );
  });

  it("exclude temporary files that it created and removed", () => {
    const { inputs, outputs } = touched(
      write("/m/d/t"),
      read("/m/d/t"),
      '1 unlinkat(4</m/d>, "t", 0) = 0',
    );
    assert.deepEqual([inputs, outputs], [[], []]);
  });

  it("have their final names, even after a directory rename", () => {
    const { outputs, directories } = touched(
      ...['1 mkdir("new", 0777) = 0', write("/m/new/t"), '1 rename("new/t", "new/a") = 0'],
      '1 renameat2(AT_FDCWD</m>, "new", 5</m/d>, "done", RENAME_NOREPLACE) = 0',
    );
    assert.deepEqual(
      { outputs, directories },
      { outputs: ["/d/done/a"], directories: ["/", "/d"] },
    );
  });

  it("resolve against each working directory, which children inherit and threads share", () => {
    const { outputs } = touched(
      ...['1 chdir("a") = 0', '2 creat("early", 0666) = 3', "1 vfork() = 2", "1 fork() = 3"],
      ...["1 clone3({flags=CLONE_VM|CLONE_FS}, 88) = 4", "1 fchdir(7</m/b>) = 0"],
      ...['3 creat("child", 0666) = 3', '4 creat("thread", 0666) = 3'],
    );
    assert.deepEqual(outputs, ["/a/child", "/a/early", "/b/thread"]);
  });

  it("count as changed where it has written, removed or moved an input", () => {
    const lines = [read("/m/a"), write("/m/a"), read("/m/b"), '1 unlink("b") = 0'];
    assert.deepEqual(touched(...lines, '1 rename("c", "d") = 0').changed, ["/a", "/b", "/c"]);
  });
});
