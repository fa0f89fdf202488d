/**
 * The soak test's work. The live data is bounded, but new files get new names, so that any state
 * left behind per file, directory or job adds up. Wrong content throws an `AssertionError`.
 */
import assert from "node:assert/strict";
import { hash, randomBytes } from "node:crypto";
import { dirname } from "node:path";
import { text } from "node:stream/consumers";
import { PutObjectCommand, type S3 } from "@aws-sdk/client-s3";
import type { WeirClient } from "../../src/client/client.ts";
import { Weir } from "../../src/client/sdk.ts";
import { maxRuns } from "../../src/rpc/protocol/lineage/history.ts";
import { eventually } from "../../test/support/eventually.ts";
import { run } from "../cluster/command.ts";
import { one } from "../faults/victims.ts";
import { randomOf } from "../nemesis.ts";
import type { World } from "../world.ts";
import type { User } from "./credentials.ts";
import { mebibyte } from "./samples.ts";

/** How long the trash, the history and other deleted data are kept. */
export const retentionMs = 20_000;
/** Objects of 1 MiB that are only read. Together they exceed all tiers. */
const coldCount = 64;
const liveFilesPerKind = 20;
const directories = ["/mount", "/objects", "/trash", "/jobs"];

interface File {
  readonly path: string;
  readonly md5: string;
}

export class Work {
  readonly #world: World;
  readonly #client: WeirClient;
  readonly #weir: Weir;
  readonly #random;
  /** Acknowledged files, oldest first. */
  readonly #live: Record<"mount" | "s3" | "cold", File[]> = { mount: [], s3: [], cold: [] };

  constructor(world: World, client: WeirClient) {
    this.#world = world;
    this.#client = client;
    this.#weir = new Weir(client);
    this.#random = randomOf(world.options.seed, 0);
  }

  async prepare(): Promise<void> {
    const { direct, name: Bucket } = this.#world.bucket!;
    for (let i = 0; i < coldCount; i++) {
      const Body = this.#content(mebibyte);
      await direct.send(new PutObjectCommand({ Bucket, Key: `cold/${i}`, Body }));
      this.#live.cold.push(fileOf(`/cold/${i}`, Body));
    }
    for (const path of directories) await this.#weir.mkdir(path);
    await eventually("the new objects to appear", () => this.#weir.exists("/cold"), 120_000);
    await this.#client.policies.set("/trash", { trashSeconds: retentionMs / 1000 });
    // A job keeps the records and logs of this many runs, which a short warm-up would not reach.
    for (let i = 0; i < maxRuns; i++) await this.#runJob("lasting");
  }

  /**
   * Writes through one mount and reads through the other. Child processes do the I/O: if this
   * process had a file open, each fork would flush it, and block while a fault lasts.
   */
  async mount(round: number, mountPoints: readonly string[]): Promise<void> {
    const [writer, reader] = [mountPoints[round % 2]!, mountPoints[(round + 1) % 2]!];
    const shell = (script: string, path: string, input?: string) =>
      run(["sh", "-ec", script, "sh", path], input);
    const live = this.#live.mount;
    const content = this.#content();
    const write = `mkdir "$1"; cd "$1"; cat >new; printf tail >>new
      printf head | flock new dd of=new conv=notrunc,fsync status=none; mv new file`;
    await shell(write, `${writer}/mount/${round}`, content);
    live.push(fileOf(`/mount/${round}/file`, `head${content.slice(4)}tail`));
    for (const file of [live.at(-1)!, one(live, this.#random)])
      check(file, await run(["cat", reader + file.path]));
    while (live.length > liveFilesPerKind) {
      const file = live.shift()!;
      check(file, await shell('exec <"$1/file"; rm -r "$1"; cat', writer + dirname(file.path)));
    }
  }

  /** Creates an object by PUT, copy or multipart upload, reads two, and deletes the oldest. */
  s3(round: number, user: User): Promise<void> {
    const live = this.#live.s3;
    return user.withS3(async (s3) => {
      live.push(await this.#upload(s3, round));
      for (const file of [live.at(-1)!, one(live, this.#random)]) {
        const { Body } = await s3.getObject(objectAt(file.path));
        check(file, await Body!.transformToByteArray());
      }
      while (live.length > liveFilesPerKind) await s3.deleteObject(objectAt(live.shift()!.path));
    });
  }

  /** Updates one lasting job, and now and then checks out its previous run. */
  async history(round: number): Promise<void> {
    const earlier = await this.#runJob("lasting");
    await this.#runJob("lasting");
    if (round % 3 > 0) return;
    await this.#weir.checkoutRun(earlier.id);
    await this.#check(earlier.output);
  }

  /** Records, runs and removes a new job. */
  async lineage(round: number): Promise<void> {
    const name = `job-${round}`;
    await this.#runJob(name);
    await this.#weir.deleteLineage(name, { cascade: true });
    await this.#weir.remove(`/jobs/${name}`, { recursive: true });
  }

  /** Deletes and restores a file, then leaves it to expire in the trash. */
  async trash(round: number): Promise<void> {
    const [path, content] = [`/trash/${round}`, this.#content()];
    const writeType = round % 2 === 0 ? "CACHE_THROUGH" : "ASYNC_THROUGH";
    await this.#weir.writeFile(path, content, { writeType });
    await this.#weir.remove(path);
    await this.#weir.restore(path);
    await this.#check(fileOf(path, content));
    await this.#weir.remove(path);
  }

  coldRead(): Promise<void> {
    return this.#check(one(this.#live.cold, this.#random));
  }

  /** Reads all live files from Weir and from the bucket. Write-back must have ended. */
  async checkAll(): Promise<void> {
    for (const file of Object.values(this.#live).flat()) {
      await this.#check(file);
      const stored = await this.#world.bucket!.read(file.path.slice(1));
      check({ ...file, path: this.#world.bucket!.uri + file.path }, stored ?? "");
    }
  }

  /** Removes every job and every file that the work wrote. */
  async removeAll(): Promise<void> {
    for (;;) {
      const first = await this.#weir.lineages().next();
      if (first.done === true) break;
      await this.#weir.deleteLineage(first.value.id, { cascade: true });
    }
    for (const path of directories) await this.#weir.remove(path, { recursive: true });
  }

  async #upload(s3: S3, round: number): Promise<File> {
    const [path, Body] = [`/objects/${round}`, this.#content()];
    const name = objectAt(path);
    const source = this.#live.s3[0];
    if (round % 4 === 1 && source !== undefined) {
      await s3.copyObject({ ...name, CopySource: source.path });
      return { ...source, path };
    }
    if (round % 2 === 0) {
      const upload = { ...name, UploadId: (await s3.createMultipartUpload(name)).UploadId };
      const { ETag } = await s3.uploadPart({ ...upload, PartNumber: 1, Body });
      // Some uploads are abandoned, and must expire.
      if (round % 10 > 0) {
        const MultipartUpload = { Parts: [{ PartNumber: 1, ETag }] };
        await s3.completeMultipartUpload({ ...upload, MultipartUpload });
        return fileOf(path, Body);
      }
    }
    await s3.putObject({ ...name, Body });
    return fileOf(path, Body);
  }

  async #runJob(name: string): Promise<{ id: number; output: File }> {
    const [input, content] = [`/jobs/${name}/in`, this.#content(20_000)];
    const output = fileOf(`/jobs/${name}/out`, content.toUpperCase());
    await this.#weir.mkdir(dirname(input), { parents: true });
    await this.#weir.writeFile(input, content);
    const { id } = await this.#weir.submitLineage({
      name,
      inputs: [input],
      outputs: [output.path],
      job: { argv: ["tr a-z A-Z <{in} >{out} && echo a line for the log"], shell: true },
    });
    await this.#weir.runLineage(id);
    await this.#check(output);
    return { id, output };
  }

  async #check(file: File): Promise<void> {
    check(file, await text(this.#weir.readFile(file.path)));
  }

  /** Returns random text, by default of 1 KiB to 1 MiB. */
  #content(size = 1024 * 2 ** this.#random.below(11)): string {
    return randomBytes(size / 2).toString("hex");
  }
}

function fileOf(path: string, content: string): File {
  return { path, md5: hash("md5", content) };
}

function objectAt(path: string) {
  const [, Bucket, Key] = path.split("/");
  return { Bucket: Bucket!, Key: Key! };
}

function check({ path, md5 }: File, found: string | Uint8Array): void {
  assert(hash("md5", found) === md5, `"${path}" has wrong content (${found.length} bytes)`);
}
