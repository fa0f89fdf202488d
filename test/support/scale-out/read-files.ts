/** Reads files of a synthetic bucket through a client, and checks every byte. */
import assert from "node:assert/strict";
import pMap from "p-map";
import type { WeirClient } from "../../../src/client/client.ts";
import { contentOf, type DataSet, keyOf } from "../servers/synthetic-bucket.ts";

export interface FileReads {
  /** Where the bucket is mounted. */
  readonly root: string;
  readonly set: DataSet;
  /** Default: all files, in order. */
  readonly files?: readonly number[];
}

/** Reads whole files, two at a time. */
export async function readFiles(
  client: WeirClient,
  { root, set, files = Array.from({ length: set.files }, (_, file) => file) }: FileReads,
): Promise<void> {
  const read = async (file: number) => {
    const path = `${root}/${keyOf(set, file)}`;
    let offset = 0;
    for await (const chunk of client.readFile(path)) {
      assert.ok(contentOf(file, offset, chunk.length).equals(chunk), `${path} at ${offset}`);
      offset += chunk.length;
    }
    assert.equal(offset, set.fileBytes);
  };
  await pMap(files, read, { concurrency: 2 });
}
