/** The long work of the "progress" workload, all of it in the bucket. */
import assert from "node:assert/strict";
import { hash, randomBytes } from "node:crypto";
import { open, readFile, rename } from "node:fs/promises";
import { join } from "node:path";
import { DeleteObjectCommand, ListObjectsV2Command, PutObjectCommand } from "@aws-sdk/client-s3";
import pMap from "p-map";
import type { WeirClient } from "../../src/client/client.ts";
import type { Bucket } from "../cluster/bucket.ts";
import { bucketMount } from "../bytes/setup.ts";

export interface TaskContext {
  readonly admin: WeirClient;
  readonly bucket: Bucket;
  readonly mountPoint: string;
  /** A new directory of the bucket. */
  readonly directory: string;
  /** Megabytes of the upload, and objects of the rename. */
  readonly size: number;
}

/** The UFS requests of `run` and of its write-back count. Those of `prepare` and `check` do not. */
export interface Task {
  readonly name: string;
  prepare(context: TaskContext): Promise<unknown>;
  run(context: TaskContext): Promise<unknown>;
  check(context: TaskContext): Promise<unknown>;
}

const megabyte = randomBytes(1e6);

const put = ({ bucket, directory }: TaskContext, name: string, Body: Uint8Array) =>
  bucket.direct.send(
    new PutObjectCommand({ Bucket: bucket.name, Key: `${directory}/${name}`, Body }),
  );
const weirPath = ({ directory }: TaskContext, name: string) => join(bucketMount, directory, name);
const hostPath = (context: TaskContext, name: string) =>
  join(context.mountPoint, weirPath(context, name));

const upload: Task = {
  name: "upload",
  prepare: (context) => put(context, "other", Buffer.from("other")),
  async run(context) {
    const file = await open(hostPath(context, "large"), "wx");
    try {
      for (let i = 0; i < context.size; i++) await file.writeFile(megabyte);
    } finally {
      await file.close();
    }
  },
  async check({ bucket, directory, size }) {
    const object = { Bucket: bucket.name, Key: `${directory}/large` };
    const stored = (await bucket.read(object.Key))!;
    assert.equal(stored.length, size * megabyte.length);
    for (let at = 0; at < stored.length; at += megabyte.length)
      assert(megabyte.equals(stored.subarray(at, at + megabyte.length)), `wrong bytes at ${at}`);
    // The server keeps its objects in memory.
    await bucket.direct.send(new DeleteObjectCommand(object));
  },
};

const directoryRename: Task = {
  name: "rename",
  prepare: (context) =>
    pMap(
      Array.from({ length: context.size }),
      (_, i) => put(context, `from/${i}`, Buffer.from(`object ${i}`)),
      { concurrency: 8 },
    ),
  run: (context) => rename(hostPath(context, "from"), hostPath(context, "to")),
  async check({ bucket, directory, size }) {
    const listing = new ListObjectsV2Command({ Bucket: bucket.name, Prefix: `${directory}/` });
    const { Contents = [] } = await bucket.direct.send(listing);
    assert.deepEqual(
      Contents.map(({ Key }) => Key!).filter((key) => !key.endsWith("/")),
      Array.from({ length: size }, (_, i) => `${directory}/to/${i}`).sort(),
    );
  },
};

const job: Task = {
  name: "job",
  prepare: (context) => put(context, "input", megabyte),
  async run(context) {
    const { lineages, replicas } = context.admin;
    const argv = ['sleep 3; sha256sum <"$WEIR_IN_0"'];
    const id = await lineages.record({
      inputs: [weirPath(context, "input")],
      outputs: [weirPath(context, "output")],
      job: { argv, shell: true, environment: {}, timeoutMs: 600_000, captureStdout: true },
    });
    const { attempts } = await lineages.run(id);
    assert.equal(attempts.length, 1, `the job needed ${attempts.length} attempts`);
    await replicas.persist(weirPath(context, "output"), { wait: true });
  },
  async check(context) {
    const expected = `${hash("sha256", megabyte)}  -\n`;
    const stored = await context.bucket.read(`${context.directory}/output`);
    assert.equal(Buffer.from(stored ?? []).toString(), expected);
    assert.equal(await readFile(hostPath(context, "output"), "utf8"), expected);
  },
};

export const tasks: readonly Task[] = [upload, directoryRename, job];
