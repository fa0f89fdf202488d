import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdir, mkdtemp, open, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { answerLoop, openFilesOnNode } from "../../src/lineage/open-files.ts";
import { eventually } from "../support/eventually.ts";

describe("the list of a job's open files", () => {
  it("keeps the mode of a log whose other holder exits before its flags are read", async () => {
    await using cleanup = new AsyncDisposableStack();
    const home = await mkdtemp(join(tmpdir(), "weir-open-files-"));
    cleanup.defer(() => rm(home, { recursive: true, maxRetries: 5 }));
    const directory = join(home, "checkpoint");
    await mkdir(directory);
    const log = cleanup.use(await open(join(directory, "log"), "a"));
    // No process has the id 0, so it stands for a child that `ls` still saw.
    const line = (fd: number, name: string) => `l-wx------ 1 ${fd} -> ${join(directory, name)}`;
    const gone = ["/proc/0/fd:", line(3, "log"), line(4, "model")];
    const lines = [...gone, `/proc/${process.pid}/fd:`, line(log.fd, "log"), ...gone];
    await writeFile(join(home, "listing"), `${lines.join("\n")}\n`);

    const list = await openFilesOnNode(directory, undefined);
    const script = `ls() { cat listing; }\n${answerLoop(directory, 10)}`;
    const node = spawn("/bin/sh", ["-c", script], { cwd: home, stdio: "ignore" });
    const exited = once(node, "exit");
    cleanup.defer(async () => {
      node.kill();
      await exited;
    });
    await eventually("an answer", async () => (await list()) !== undefined);
    const { modeOf } = (await list())!;
    assert.deepEqual([modeOf("log"), modeOf("model")], ["append", "write"]);
  }).timeout(60_000);
});
