import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setImmediate } from "node:timers/promises";
import { promisify } from "node:util";
import type { CliContext } from "../../../src/cli/context.ts";
import { printTable } from "../../../src/cli/format/listing.ts";
import { outputTo, table } from "../../../src/cli/format/output.ts";
import { weirIn } from "../../integration/support/weir-command.ts";
import { listingClient, listings, sortedListings } from "../../support/fakes/listing-client.ts";

const hostile = "x\u001b]0;title\u0007\u009b2J\u202e\r\nforged";
const unsafe = /[^\P{Cc}\n]|\p{Bidi_Control}/u;

describe("A listing", () => {
  let directory: string;
  const config = () => join(directory, "weir.yaml");
  before(() => {
    directory = mkdtempSync(join(tmpdir(), "weir-listing-"));
    writeFileSync(config(), "clusterName: test\n");
  });
  after(() => rmSync(directory, { recursive: true }));

  async function run(command: string, given: Partial<CliContext>) {
    const { status, stderr } = await weirIn(given, [...command.split(" "), "--config", config()]);
    assert.equal(status, 0, stderr);
  }

  async function shown(command: string, name: string, isTTY = true): Promise<string> {
    let text = "";
    const stdout = { isTTY, write: (data: string | Uint8Array) => (text += data.toString()) };
    await run(command, { stdout, connect: async () => listingClient(2, () => name) });
    return text;
  }

  for (const command of [...listings, ...sortedListings]) {
    it(`of ${command} puts no escape and no forged row on a terminal`, async () => {
      const text = await shown(command, hostile);
      assert.doesNotMatch(text, unsafe);
      assert.ok(text.includes(String.raw`x\033]0;title\a\302\2332J\342\200\256\r\nforged'`), text);
      assert.equal(text.split("\n").length, (await shown(command, "x")).split("\n").length);
      const json = await shown(`${command} --json`, hostile);
      assert.doesNotMatch(json, unsafe);
      const values = json.startsWith("[") ? [json] : json.trim().split("\n");
      const parsed = JSON.stringify(values.map((each) => JSON.parse(each) as unknown));
      assert.ok(parsed.includes(JSON.stringify(hostile).slice(1)), json);
    });
  }

  it("of names gives a pipe the exact names", async () => {
    assert.equal(await shown("data-set files /t", hostile, false), `/t/${hostile}\n`.repeat(2));
    assert.ok((await shown("fs ls /t", hostile, false)).endsWith(`  ${hostile}\n`));
  });

  for (const command of listings.flatMap((each) => [each, `${each} --json`])) {
    it(`of ${command} waits for a slow reader`, async () => {
      // `lineage ls` first counts the jobs, up to a limit.
      const count = command === "lineage ls" ? 21_000 : 3000;
      let [reached, atFirstWrite, writes] = [0, 0, 0];
      const stalled = Promise.withResolvers<() => void>();
      const write = (_: unknown, done?: () => void) => {
        if (++writes > 1) return true;
        atFirstWrite = reached;
        stalled.resolve(done!);
        return false;
      };
      const connect = async () => listingClient(count, (n) => `${(reached = n)}`.padEnd(100, "x"));
      const running = run(command, { stdout: { write }, connect });
      const resume = (await Promise.race([stalled.promise, running]))!;
      await setImmediate();
      assert.deepEqual([reached, writes], [atFirstWrite, 1]);
      assert.ok(reached <= 1000, `${reached} rows were read`);
      resume();
      await running;
      assert.equal(reached, count);
    });
  }

  it("that must be sorted can be larger than the heap", async () => {
    const child = join(import.meta.dirname, "../../support/listing-child.ts");
    const [count, nameLength] = [20_000, 4000];
    const node = ["--import=tsx", "--max-old-space-size=72"];
    const args = [child, config(), `${count}`, `${nameLength}`, "trash ls --json"];
    const { stdout } = await promisify(execFile)(process.execPath, [...node, ...args]);
    assert.ok(Number(stdout) > count * nameLength);
  });

  it("has one heading, and keeps its columns from batch to batch", async () => {
    let text = "";
    const write = (part: string) => (text += part);
    const numbers = Array.from({ length: 2000 }, (_, n) => 2000 - n);
    const format = { headings: ["N", "KEPT"], optional: "KEPT", rows: (n: number) => [[n, "-"]] };
    await printTable(outputTo({ write }, { json: false, environment: {} }), numbers, format);
    assert.equal(text, table(format.headings, numbers.flatMap(format.rows)));
  });

  it("in memory can have more rows than a call has arguments", () => {
    const rows = Array.from({ length: 200_000 }, () => ["a"]);
    assert.equal(table(["A"], rows).length, 400_002);
  });
});
