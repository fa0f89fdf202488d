import assert from "node:assert/strict";
import * as fc from "fast-check";
import { checkBytes } from "../../../jepsen-like/bytes/checker.ts";
import {
  bytesOf,
  type Content,
  overwritten,
  resized,
  sizeOf,
  sliced,
  checksumsOf,
} from "../../../jepsen-like/bytes/content.ts";
import { BytesGenerator } from "../../../jepsen-like/bytes/generator.ts";
import {
  type BytesInput,
  type BytesOperation,
  type BytesOutput,
  type BytesResult,
  lastReader,
  wholeFile,
} from "../../../jepsen-like/bytes/operations.ts";
import { type Random, seededRandom } from "../../../src/lib/clock.ts";

const path = "/files/c0/f1";
const one = { noise: 1, from: 0, length: 100_000 };
const two = { noise: 2, from: 0, length: 70_000 };
const zeros = { noise: 0, from: 0, length: 70_000 };

const done: BytesResult = { kind: "ok", output: { kind: "done" } };
const unknown: BytesResult = { kind: "unknown", code: "DeadlineExceeded" };

/** Two seconds: longer than a removed name stays cached. */
const unitNs = 2_000_000_000n;

const operation = (
  input: BytesInput,
  result: BytesResult,
  [calledNs, returnedNs]: readonly [number, number],
  client = 0,
): BytesOperation => ({
  client,
  input,
  result,
  calledNs: BigInt(calledNs) * unitNs,
  returnedNs: BigInt(returnedNs) * unitNs,
});

const write = (content: Content): BytesInput => ({
  kind: "write",
  path,
  content,
  writeType: "MUST_CACHE",
});
const whole: BytesInput = { kind: "read", path, from: 0, length: wholeFile };
const settle: BytesInput = { kind: "settle", path };

const bytes = (content: Content | undefined): BytesResult => ({
  kind: "ok",
  output: outputOf(content),
});

function outputOf(content: Content | undefined): BytesOutput {
  if (content === undefined) return { kind: "absent" };
  return { kind: "bytes", length: sizeOf(content), checksums: checksumsOf(bytesOf(content)) };
}

const wrong = (...history: BytesOperation[]) =>
  checkBytes(history).map(({ explanation }) => explanation);

describe("the file content checker", () => {
  const written = operation(write([one]), done, [0, 1]);

  it("reports a wrong byte and its offset", () => {
    const other = overwritten([one], 65_536, { noise: 2, from: 0, length: 1 });
    assert.deepEqual(wrong(written, operation(whole, bytes([one]), [2, 3])), []);
    const [why] = wrong(written, operation(whole, bytes(other), [2, 3]));
    assert.match(why!, /from 65536 on are others; this matches no version/);
  });

  it("detects missing trailing zeros and zeros that were never written", () => {
    const tail = operation(write([one, zeros]), done, [0, 1]);
    assert.match(
      wrong(tail, operation(whole, bytes([one]), [2, 3]))[0]!,
      /100000 .* expected 170000/,
    );
    const hollow = [
      { ...one, length: 65_536 },
      { ...zeros, length: 34_464 },
    ];
    assert.match(wrong(written, operation(whole, bytes(hollow), [2, 3]))[0]!, /are all zeros/);
  });

  it("finds an acknowledged write that is lost, and a file that is gone", () => {
    const again = operation(write([two]), done, [2, 3]);
    assert.match(
      wrong(written, again, operation(whole, bytes([one]), [4, 5]))[0]!,
      /another version/,
    );
    assert.deepEqual(wrong(written, operation(whole, bytes(undefined), [4, 5])), [
      "it is not there; this matches another version",
    ]);
  });

  it("finds a removed file that is back", () => {
    const removed = operation({ kind: "remove", path }, done, [2, 3]);
    assert.equal(wrong(written, removed, operation(whole, bytes([one]), [4, 5])).length, 1);
    assert.deepEqual(wrong(written, removed, operation(whole, bytes(undefined), [4, 5])), []);
  });

  it("allows a read concurrent with a change to see either state, but keeps reads monotonic", () => {
    const again = operation({ kind: "append", path, piece: two }, done, [10, 20]);
    const old = operation(whole, bytes([one]), [11, 12], 1);
    const fresh = operation(whole, bytes([one, two]), [13, 14], 2);
    assert.deepEqual(wrong(written, again, old, fresh), []);
    const back = operation(whole, bytes([one]), [15, 16], 1);
    assert.equal(wrong(written, again, old, fresh, back).length, 1);
  });

  it("allows other clients to reach a file through a stale name for one second", () => {
    const to = "/files/c0/f2";
    const renamed = operation({ kind: "rename", path, to }, done, [2, 3]);
    const longer = operation({ kind: "append", path: to, piece: two }, done, [3, 3]);
    const read = (secondsLater: number, client: number): BytesOperation => {
      const calledNs = 3n * unitNs + BigInt(secondsLater * 1e9);
      const reading = operation(whole, bytes([one, two]), [0, 0], client);
      return { ...reading, calledNs, returnedNs: calledNs + 1n };
    };
    assert.deepEqual(wrong(written, renamed, longer, read(0.9, 1)), []);
    assert.equal(wrong(written, renamed, longer, read(1.1, 1)).length, 1);
    assert.equal(wrong(written, renamed, longer, read(0.9, 0)).length, 1, "the owner knows");
  });

  it("allows either result for a change of unknown outcome until one is observed", () => {
    const doubtful = operation({ kind: "append", path, piece: two }, unknown, [10, 20]);
    for (const content of [[one], [one, two]]) {
      const seen = operation(settle, bytes(content), [30, 31]);
      const other = content.length === 1 ? [one, two] : [one];
      assert.deepEqual(
        wrong(written, doubtful, seen, operation(whole, bytes(content), [40, 41])),
        [],
      );
      assert.equal(
        wrong(written, doubtful, seen, operation(whole, bytes(other), [40, 41])).length,
        1,
      );
    }
    const third = operation(settle, bytes([two]), [30, 31]);
    assert.match(wrong(written, doubtful, third)[0]!, /neither the state before nor after/);
  });

  it("detects a change that took effect although it was reported as failed", () => {
    const failed = { kind: "failed", code: "NoSpace" } as const;
    const refused = operation({ kind: "append", path, piece: two }, failed, [10, 20]);
    assert.equal(wrong(written, refused, operation(whole, bytes([one, two]), [30, 31])).length, 1);
  });

  it("detects a rename of unknown outcome that left both names or neither", () => {
    const to = "/files/c0/f2";
    const rename = operation({ kind: "rename", path, to }, unknown, [10, 20]);
    const looks = (source: Content | undefined, target: Content | undefined) =>
      wrong(
        written,
        rename,
        operation(settle, bytes(source), [30, 31]),
        operation({ kind: "settle", path: to }, bytes(target), [32, 33]),
      ).length;
    assert.equal(looks([one], undefined), 0);
    assert.equal(looks(undefined, [one]), 0);
    assert.equal(looks([one], [one]), 1);
    assert.equal(looks(undefined, undefined), 1);
  });

  it("detects stuck clients and files that are unreadable at the end", () => {
    const stuck = operation(whole, { kind: "stuck", waitedFor: "opening" }, [2, 3]);
    assert.deepEqual(wrong(written, stuck), ["it was stuck opening"]);
    const failed = { kind: "failed", code: "Lost" } as const;
    assert.deepEqual(wrong(written, operation(whole, failed, [2, 3])), []);
    assert.equal(wrong(written, operation(whole, failed, [4, 5], lastReader)).length, 1);
  });

  it("accepts correct histories with any unknown outcomes [slow]", async () => {
    await fc.assert(
      fc.property(fc.nat(), (seed) => {
        const { history } = soundRun(seed);
        assert.deepEqual(checkBytes(history), []);
      }),
      { numRuns: 10 },
    );
  });

  it("finds one lost change among many [slow]", async () => {
    await fc.assert(
      fc.property(fc.nat(), (seed) => {
        const { history, files } = soundRun(seed);
        const [lost] = [...files].filter(([, content]) => sizeOf(content) > 0);
        fc.pre(lost !== undefined);
        const end = Number(history.at(-1)!.returnedNs / unitNs) + 1;
        const read: BytesInput = { kind: "read", path: lost[0], from: 0, length: wholeFile };
        const shorter = bytes(sliced(lost[1], 0, sizeOf(lost[1]) - 1));
        history.push(operation(read, shorter, [end, end + 1], lastReader));
        assert.equal(checkBytes(history).length, 1);
      }),
      { numRuns: 10 },
    );
  });
});

/**
 * Simulates clients taking turns on in-memory files. One change in five has an unknown outcome and
 * may apply late.
 */
function soundRun(seed: number): { history: BytesOperation[]; files: Map<string, Content> } {
  const random = seededRandom(seed);
  const files = new Map<string, Content>();
  const clients = 2;
  const generators = Array.from(
    { length: clients },
    (_, client) =>
      new BytesGenerator({ random, client, clients, mounts: ["/files"], callBytes: Infinity }),
  );
  const late: (() => void)[][] = generators.map(() => []);
  const history: BytesOperation[] = [];
  for (let now = 0; now < 1500; now += 10) {
    const client = random.below(clients);
    const generator = generators[client]!;
    const input = generator.next();
    const result = performIn(files, input, { random, late: late[client]! });
    generator.learn(input, result);
    history.push(operation(input, result, [now, now + 5], client));
  }
  for (const change of late.flat()) change();
  return { history, files };
}

function performIn(
  files: Map<string, Content>,
  input: BytesInput,
  { random, late }: { random: Random; late: (() => void)[] },
): BytesResult {
  if (input.kind === "read" || input.kind === "settle") {
    // Changes of unknown outcome apply now or never.
    if (input.kind === "settle") for (const change of late.splice(0)) change();
    const content = files.get(input.path);
    if (input.kind === "settle" || content === undefined) return bytes(content);
    return bytes(sliced(content, input.from, input.from + input.length));
  }
  if (input.kind !== "write" && !files.has(input.path)) return { kind: "failed", code: "NotFound" };
  const change = () => changeIn(files, input);
  if (random.below(5) > 0) {
    change();
    return done;
  }
  const turn = random.below(3);
  if (turn === 0) change();
  else if (turn === 1) late.push(change);
  return unknown;
}

function changeIn(files: Map<string, Content>, input: BytesInput): void {
  const content = files.get(input.path) ?? [];
  if (input.kind === "write") files.set(input.path, input.content);
  else if (input.kind === "append") {
    files.set(input.path, overwritten(content, sizeOf(content), input.piece));
  } else if (input.kind === "overwrite") {
    files.set(input.path, overwritten(content, input.at, input.piece));
  } else if (input.kind === "truncate") files.set(input.path, resized(content, input.size));
  else files.delete(input.path);
  if (input.kind === "rename") files.set(input.to, content);
}

describe("a partial file", () => {
  it("is accepted only with the bytes of a failed overwrite", () => {
    const violations = (result: BytesResult, content: Content) =>
      checkBytes([
        operation(write([one, two]), result, [0, 1]),
        operation(
          { ...whole, path: path.replace(/[^/]+$/, ".$&.partial-7") },
          bytes(content),
          [2, 3],
          lastReader,
        ),
      ]).length;
    assert.equal(violations(unknown, [one]), 0);
    assert.equal(violations(unknown, [two]), 1);
    assert.equal(violations(done, [one]), 1);
  });
});

describe("a failed overwrite of a file that is written back", () => {
  it("must leave the old content or all of the new", () => {
    const stored = { kind: "write", path, writeType: "ASYNC_THROUGH" } as const;
    const violations = (content: Content) =>
      checkBytes([
        operation({ ...stored, content: [two] }, done, [0, 1]),
        operation({ ...stored, content: [one, two] }, unknown, [2, 5]),
        operation(whole, bytes([]), [3, 4], 1),
        operation(settle, bytes(content), [6, 7]),
      ]).length;
    assert.deepEqual([[two], [one, two], [one], []].map(violations), [0, 0, 1, 1]);
  });
});
