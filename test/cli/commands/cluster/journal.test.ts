import assert from "node:assert/strict";
import { mkdir, readFile, rename, writeFile } from "node:fs/promises";
import { dirname, join } from "node:path";
import type { CliContext } from "../../../../src/cli/context.ts";
import { runProgram } from "../../../../src/cli/program.ts";
import type { SessionId } from "../../../../src/lib/ids.ts";
import { encode } from "../../../../src/lib/codec/schema.ts";
import { encodeConfiguration } from "../../../../src/raft/membership/configuration-codec.ts";
import type { Entry, Term } from "../../../../src/raft/types.ts";
import { entryPayload } from "../../../../src/rpc/protocol/commands.ts";
import { entryAt, identity } from "../../../contract/journal.ts";
import { JournalDirectory } from "../../../support/journal-directory.ts";

async function weir(
  ...args: string[]
): Promise<{ status: number; stdout: string; stderr: string }> {
  let [stdout, stderr, exitCode] = ["", "", 0];
  const context: CliContext = {
    cwd: "/",
    environment: {},
    stdin: (async function* (): AsyncGenerator<Uint8Array> {})(),
    stdout: { write: (data, done) => ((stdout += data.toString()), done?.()) },
    stderr: { write: (text) => (stderr += text) },
    interruption: () => new AbortController().signal,
    connect: () => Promise.reject(new Error("no master runs in these tests")),
    runPart: () => Promise.reject(new Error("no part runs in these tests")),
    setExitCode: (code) => (exitCode = code),
  };
  const status = await runProgram(context, "1.2.3", ["journal", ...args]);
  return { status: status === 0 ? exitCode : status, stdout, stderr };
}

function commandEntry(index: number): Entry {
  const payload = encode(entryPayload, {
    clusterTimeMs: 5,
    wallTime: { sec: 1, nsec: 0 },
    requests: [
      {
        session: 0 as SessionId,
        sequence: 0,
        acknowledgedBelow: 0,
        atomic: true,
        caller: "superuser",
        commands: [
          { kind: "openSession", clientName: "a", timeoutMs: 1000 },
          { kind: "touchSessions", sessions: [] },
        ],
      },
    ],
  });
  return { ...entryAt(index, 2), payload };
}

describe("weir journal", () => {
  let directory: JournalDirectory;
  /** Path of the first segment. */
  let path: string;
  beforeEach(async () => {
    directory = await JournalDirectory.make();
    const journal = await directory.open();
    await journal.initialize(identity);
    await journal.append({ hardState: { term: 2 as Term, vote: "node-b" }, entries: [] });
    const configuration = { voters: ["node-a"], outgoing: [], learners: ["node-b"] };
    await journal.append({
      entries: [
        { ...entryAt(1, 2, ""), kind: "noop" },
        { ...entryAt(2, 2), kind: "configuration", payload: encodeConfiguration(configuration) },
      ],
    });
    await journal.append({ entries: [commandEntry(3)] });
    await journal.append({ entries: [entryAt(4, 2, "no command")] });
    await journal.close();
    [path = ""] = await directory.segments();
  });
  afterEach(() => directory.remove());

  /** Flips a bit in the frame that contains entries 1 and 2. */
  async function damage(): Promise<number> {
    const bytes = await readFile(path);
    const at = bytes.indexOf("node-b", 1536) + 2;
    bytes[at] = bytes[at]! ^ 1;
    await writeFile(path, bytes);
    return Math.floor(at / 512) * 512;
  }

  it("shows the journal's identity, term, vote and segments [slow]", async () => {
    const { status, stdout } = await weir("inspect", directory.path);
    assert.equal(status, 0);
    assert.match(
      stdout,
      /node +node-a\ncluster +cluster-1\nterm +2\nvote +node-b\nentries +1 to 4/,
    );
    assert.match(stdout, /000000000000\.wal +\d+ +32\.8 kB +6 +1 to 4 +2\n/);
    const { stdout: json } = await weir("inspect", directory.path, "--json");
    const summary = JSON.parse(json) as Record<string, unknown>;
    assert.deepEqual(summary["hardState"], { term: 2, vote: "node-b" });
    assert.deepEqual(summary["indexes"], { first: 1, last: 4 });
    assert.deepEqual(summary["problems"], []);
  });

  it("lists entries with their payloads", async () => {
    const { stdout } = await weir("inspect", directory.path, "--entries", "--decode", "--json");
    const { entries } = JSON.parse(stdout) as { entries: Record<string, unknown>[] };
    assert.deepEqual(
      entries.slice(0, 3).map(({ index, kind, content }) => [index, kind, content]),
      [
        [1, "noop", []],
        [2, "configuration", ["voters node-a", "learners node-b"]],
        [3, "command", ["openSession", "touchSessions"]],
      ],
    );
    // An undecodable payload is reported in the output instead of throwing.
    assert.match(String(entries[3]!["content"]), /^Cannot decode/);
    const { stdout: text } = await weir("inspect", directory.path, "--entries");
    assert.match(text, /INDEX +TERM +KIND +BYTES\n +1 +2 +noop +0\n/);
  });

  it("accepts a master's data directory in place of the journal directory", async () => {
    const dataDir = `${dirname(directory.path)}/data`;
    await mkdir(dataDir);
    await rename(directory.path, join(dataDir, "journal"));
    const { status, stdout } = await weir("verify", dataDir);
    assert.equal(status, 0);
    assert.match(stdout, /^intact: 1 segment, 6 frames, entries 1 to 4\n$/);
  });

  it("reports that a torn tail will be truncated", async () => {
    const bytes = await readFile(path);
    bytes.fill(1, 6144, 6200);
    await writeFile(path, bytes);
    const { status, stdout } = await weir("verify", directory.path);
    assert.equal(status, 0);
    assert.match(
      stdout,
      /torn tail: ".*000000000000\.wal", bytes 3584 to 6656: .*truncated at the next start/,
    );
    // The inspection did not modify the file.
    assert.ok(bytes.equals(await readFile(path)));
  });

  it("A6: fails on corruption with the file, offset, expected value and both recovery options", async () => {
    const at = await damage();
    for (const args of [["verify"], ["verify", "--json"]]) {
      const { status, stderr, stdout } = await weir(...args, directory.path);
      assert.equal(status, 65);
      assert.equal(stdout, "");
      assert.ok(stderr.includes(`"${path}" is damaged at byte ${at}: `), stderr);
      assert.match(stderr, /data synced before byte \d+ is missing/);
      assert.match(stderr, /weir cluster replace NAME.*weir backup restore FILE/);
    }
  });

  it("A6: shows the contents before and after a corrupt region", async () => {
    const at = await damage();
    const { status, stdout } = await weir("inspect", directory.path, "--entries");
    assert.equal(status, 65);
    assert.match(stdout, new RegExp(`000000000000\\.wal, byte ${at}: the frame body is corrupt`));
    assert.match(stdout, /\n +3 +2 +command/);
    assert.doesNotMatch(stdout, /configuration/);
    const exported = await weir("inspect", "--export", directory.path);
    assert.equal(exported.status, 65);
    assert.equal(exported.stdout.trim().split("\n").length, 2);
    assert.match(exported.stderr, /The readable entries were exported/);
    await writeFile(path, (await readFile(path)).fill(7, 0, 512));
    const beheaded = await weir("inspect", directory.path);
    assert.equal(beheaded.status, 65);
    assert.match(beheaded.stdout, /byte 0: the segment's magic number is missing/);
  });

  it("writes the entries of a range as JSON lines", async () => {
    const { status, stdout } = await weir(
      "inspect",
      "--export",
      directory.path,
      "--from",
      "2",
      "--to",
      "4",
    );
    assert.equal(status, 0);
    const lines = stdout.trim().split("\n");
    const entries = lines.map((line) => JSON.parse(line) as Record<string, unknown>);
    assert.deepEqual(
      entries.map(({ index, term, kind }) => [index, term, kind]),
      [
        [2, 2, "configuration"],
        [3, 2, "command"],
        [4, 2, "command"],
      ],
    );
    const payload = Buffer.from(String(entries[2]!["payload"]), "base64");
    assert.equal(payload.toString(), "no command");
    const wrong = await weir("inspect", "--export", directory.path, "--from", "0");
    assert.equal(wrong.status, 64);
  });

  it("rejects a journal in use by a master, and a directory without a journal", async () => {
    const journal = await directory.open();
    for (const args of [["inspect"], ["verify"], ["inspect", "--export"]]) {
      const { status, stderr } = await weir(...args, directory.path);
      assert.notEqual(status, 0);
      assert.match(stderr, /another process has it open; stop that master first/);
    }
    await journal.close();
    const { stderr } = await weir("verify", "/nonexistent");
    assert.match(
      stderr,
      /^Cannot read a journal in "\/nonexistent": there are no segments, expected .*\n$/,
    );
  });
});
