import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdtemp, readdir, readFile, rm, utimes, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { promisify } from "node:util";
import { SessionFile } from "../../src/fuse/session-file.ts";
import type { SessionId } from "../../src/lib/ids.ts";

const run = promisify(execFile);
const named = { session: 7 as SessionId, clientName: "fuse /mnt x" };

describe("a mount's session file", () => {
  let directory: string;
  beforeEach(async () => {
    directory = await mkdtemp(join(tmpdir(), "weir-note-"));
  });
  afterEach(() => rm(directory, { recursive: true, force: true }));

  const onlyFile = async () => join(directory, (await readdir(directory))[0]!);
  const change = async (changes: object) => {
    const file = await onlyFile();
    const note = JSON.parse(await readFile(file, "utf8")) as object;
    await writeFile(file, JSON.stringify({ ...note, ...changes }));
  };

  it("reports the session of a dead process, but not a live or cleanly closed one", async () => {
    const note = new SessionFile("/mnt/a", directory);
    assert.equal(note.former(), undefined);
    note.write(named);
    assert.equal(note.former(), undefined, "this process lives");
    const { stdout } = await run("sh", ["-c", "echo $$"]);
    await change({ pid: Number(stdout) });
    const { session, clientName } = note.former()!;
    assert.deepEqual({ session, clientName }, named);
    assert.equal(new SessionFile("/mnt-a", directory).former(), undefined, "another place");
    note.remove();
    assert.equal(note.former(), undefined);
  });

  it("is removed after a day if the killed mount never restarts", async () => {
    const other = new SessionFile("/mnt/b", directory);
    for (const [pid, count] of [
      [process.pid, 2],
      [2 ** 22 + 1, 1],
    ] as const) {
      new SessionFile("/mnt/a", directory).write(named);
      await change({ pid });
      const longAgo = Date.now() / 1000 - 2 * 24 * 60 * 60;
      await utimes(await onlyFile(), longAgo, longAgo);
      other.write(named);
      assert.equal((await readdir(directory)).length, count);
      other.remove();
    }
  });

  it("does not presume a process dead on another host or in another pid namespace", async () => {
    const note = new SessionFile("/mnt/a", directory);
    for (const elsewhere of [{ bootId: "another" }, { processes: "pid:[1]" }]) {
      note.write(named);
      await change({ pid: 2 ** 22 + 1, ...elsewhere });
      assert.equal(note.former(), undefined);
    }
    await writeFile(await onlyFile(), "torn {");
    assert.equal(note.former(), undefined);
  });
});
