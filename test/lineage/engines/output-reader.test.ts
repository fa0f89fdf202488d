import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdtemp, rm, stat, truncate, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { promisify } from "node:util";
import { Mailbox } from "../../../src/lineage/engines/mailbox.ts";
import { nodeScript, segmentBytes } from "../../../src/lineage/engines/node-script.ts";

describe("The output of a job on an engine's node", () => {
  let directory: string;
  let mailbox: Mailbox;
  const segment = (index: number) => join(directory, "box", `stdout.${index}`);
  const copied = async () => {
    const [chunks, skipped]: [Buffer[], number[]] = [[], []];
    await mailbox.copyOutput({
      write: (_, bytes) => chunks.push(bytes),
      skip: (_, size) => skipped.push(size),
    });
    return { bytes: Buffer.concat(chunks), skipped };
  };

  beforeEach(async () => {
    directory = await mkdtemp(join(tmpdir(), "weir-node-"));
    const command = ["/bin/sh", "-c", "echo start; head -c 40000000 /dev/zero; echo end"] as const;
    const start = { command, directory, environment: {}, variables: {}, mount: undefined };
    const times = {
      beatMs: 1000,
      heartbeatTimeoutMs: 60_000,
      killGraceMs: 2000,
      timeoutMs: 60_000,
    };
    const script = nodeScript({ ...times, start, candidates: ["/bin/sh"], stdout: undefined });
    mailbox = await Mailbox.make(join(directory, "box"), { script, user: undefined });
  });
  afterEach(() => rm(directory, { recursive: true }));

  it("takes bounded space, and keeps its start and end if nobody reads it", async () => {
    await promisify(execFile)("/bin/sh", [mailbox.scriptPath, "supervise"]);
    for (const index of [0, 1, 2])
      assert((await stat(segment(index))).size <= segmentBytes + 2 ** 20);
    const { bytes, skipped } = await copied();
    assert.equal(
      `${bytes.subarray(0, 6).toString()}${bytes.subarray(-4).toString()}`,
      "start\nend\n",
    );
    assert.deepEqual(skipped, [40_000_010 - bytes.length]);
    assert.equal((await copied()).bytes.length, 0);
  });

  it("is read in bounded steps even if the job has forged its files", async () => {
    await writeFile(segment(0), "0\n");
    await truncate(segment(0), 2 ** 40);
    await writeFile(segment(1), "no offset\n");
    assert.equal((await copied()).bytes.length, 2 * segmentBytes);
  });
});
