/** The final reads after healing: first through Weir, then directly from each UFS. */
import type { WeirClient } from "../../src/client/client.ts";
import { Weir } from "../../src/client/sdk.ts";
import { eventually } from "../../test/support/eventually.ts";
import { checksumsOf } from "./content.ts";
import {
  type BytesOperation,
  type BytesOutput,
  lastReader,
  storeReader,
  wholeFile,
} from "./operations.ts";
import { Performer } from "./perform.ts";
import { stuckMs } from "./setup.ts";

export interface Store {
  /** The UFS's mount path in Weir. */
  readonly mount: string;
  /** Reads a file directly from the UFS. Returns undefined if it does not exist. */
  read(path: string): Promise<Uint8Array | undefined>;
}

/** Timeout for all files to become readable and persisted. */
const healingMs = 60_000;

export interface LastLook {
  /** Two full reads of every path that was ever used. */
  readonly readings: readonly BytesOperation[];
  /** Messages that explain why write-back is incomplete. */
  readonly wrong: readonly string[];
}

export async function lookAtAll(
  client: WeirClient,
  stores: readonly Store[],
  history: readonly BytesOperation[],
): Promise<LastLook> {
  const weir = new Weir(client);
  const paths = new Set(
    history.flatMap(({ input }) => (input.kind === "rename" ? [input.path, input.to] : input.path)),
  );
  for (const { mount } of stores) {
    for await (const directory of weir.list(mount)) {
      const at = `${mount}/${directory.name}`;
      for await (const { name } of weir.list(at)) paths.add(`${at}/${name}`);
    }
  }
  const reader = new Performer({ files: weir, client: lastReader, own: stores[0]!.mount, stuckMs });
  const readings: BytesOperation[] = [];
  const untilMs = performance.now() + healingMs;
  for (const path of paths) {
    const read = () => reader.perform({ kind: "read", path, from: 0, length: wholeFile });
    let reading = await read();
    // Restarted workers may still be reporting their replicas.
    while (reading.result.kind !== "ok" && performance.now() < untilMs) reading = await read();
    readings.push(reading);
  }
  try {
    const haveAll = async () => {
      for (const { mount } of stores) await weir.persist(mount, { wait: true });
      return (await client.writeback.count()) === 0;
    };
    await eventually("write-back to finish", haveAll, healingMs);
  } catch (error) {
    const { message, cause } = error as Error;
    const why = cause instanceof Error ? `${message}: ${cause.message}` : message;
    return { readings, wrong: [`the stores: ${why}`] };
  }
  for (const path of paths) readings.push(await readStored(stores, path));
  return { readings, wrong: [] };
}

async function readStored(stores: readonly Store[], path: string): Promise<BytesOperation> {
  const store = stores.find(({ mount }) => path.startsWith(`${mount}/`))!;
  const calledNs = process.hrtime.bigint();
  const bytes = await store.read(path.slice(store.mount.length + 1));
  const output: BytesOutput =
    bytes === undefined
      ? { kind: "absent" }
      : { kind: "bytes", length: bytes.length, checksums: checksumsOf(bytes) };
  return {
    client: storeReader,
    calledNs,
    returnedNs: process.hrtime.bigint(),
    input: { kind: "read", path, from: 0, length: wholeFile },
    result: { kind: "ok", output },
  };
}
