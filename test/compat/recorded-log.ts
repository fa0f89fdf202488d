/**
 * The fixture `logs.br`: Raft logs with the state hash after each entry. A build that replays them
 * to other hashes would diverge from the masters of the release that recorded them.
 */
import { hash } from "node:crypto";
import { readFileSync, writeFileSync } from "node:fs";
import { brotliCompressSync, brotliDecompressSync, constants } from "node:zlib";
import { pack, unpack } from "msgpackr";
import { decode, encode, list } from "../../src/lib/codec/schema.ts";
import { applyEntry, rangesOf } from "../../src/master/state/machine.ts";
import { commandResult } from "../../src/rpc/protocol/command-result.ts";
import { entryPayload } from "../../src/rpc/protocol/commands.ts";
import { MemoryMetastore } from "../support/fakes/memory-metastore.ts";

export interface RecordedLog {
  /** The test that made the log. */
  readonly title: string;
  readonly entries: readonly Uint8Array[];
  /** For each entry, a digest of the state hash and of the entry's results. */
  readonly outcomes: readonly number[];
}

export interface Step {
  readonly outcome: number;
  /** The kind of each command, with "ok" or its error code. */
  readonly commands: readonly (readonly [kind: string, result: string])[];
}

const results = list(list(commandResult));

/** Applies a log to an empty state, and describes the outcome of each entry. */
export function* replay(entries: readonly Uint8Array[]): Generator<Step> {
  const state = new MemoryMetastore();
  for (const [i, bytes] of entries.entries()) {
    const entry = decode(entryPayload, bytes, "entry");
    const ranges = rangesOf(entry, state);
    void state.load(ranges);
    const applied = applyEntry(state, i + 1, entry);
    state.release(ranges);
    state.applied(i + 1, 1);
    // The error texts that matter are those that sessions store, and the state hash covers them.
    const codes = applied.results.map((all) =>
      all.map((result) => (result.ok ? result : { ...result, detail: "" })),
    );
    const digested = Buffer.concat([Buffer.from(state.hash()), encode(results, codes)]);
    yield {
      outcome: hash("sha256", digested, "buffer").readUInt32BE(),
      commands: entry.requests.flatMap(({ commands }, j) =>
        commands.map(({ kind }, k) => {
          const result = codes[j]![k]!;
          return [kind, result.ok ? "ok" : result.code] as const;
        }),
      ),
    };
  }
}

export function readLogs(file: string): RecordedLog[] {
  return unpack(brotliDecompressSync(readFileSync(file))) as RecordedLog[];
}

export function writeLogs(file: string, logs: readonly RecordedLog[]): void {
  const params = { [constants.BROTLI_PARAM_QUALITY]: 9, [constants.BROTLI_PARAM_LGWIN]: 24 };
  writeFileSync(file, brotliCompressSync(pack(logs), { params }));
}
