/** A cluster with versioned buckets, for tests that run jobs and then change their inputs. */
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { chmod, mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { S3 } from "@aws-sdk/client-s3";
import { WeirClient } from "../../src/client/client.ts";
import type { Config } from "../../src/lib/config/config.ts";
import type { LineageId } from "../../src/lib/ids.ts";
import { silentLogger } from "../../src/lib/logger.ts";
import type { Job } from "../../src/rpc/protocol/lineage/jobs.ts";
import { weir, weirJson } from "../integration/support/weir-command.ts";
import { eventually } from "../support/eventually.ts";
import { LocalCluster } from "../support/local-cluster.ts";
import { startMinio } from "../support/servers/minio.ts";
import { type OwnS3Server, s3Server } from "../support/servers/s3-server.ts";
import { S3Tap } from "../support/servers/s3-tap.ts";
import { shellJob } from "../support/shell-job.ts";

export const stores: Record<string, () => Promise<OwnS3Server>> = {
  MinIO: startMinio,
  Ceph: async () => ({ ...(await s3Server()), close: async () => undefined }),
};

export function connect(config: Config): Promise<WeirClient> {
  return WeirClient.connect({ config, logger: silentLogger, name: "test" });
}

/** Adds the hooks that start and stop everything. Call it in a `describe`. */
export class JobScene {
  cluster!: LocalCluster;
  admin!: WeirClient;
  /** Sees the cluster's requests, but not those that a test sends to a bucket. */
  tap!: S3Tap;
  #server!: OwnS3Server;
  #s3!: S3;

  constructor(start: () => Promise<OwnS3Server>) {
    before(async () => {
      const directory = await mkdtemp(join(tmpdir(), "weir-versions-"));
      await chmod(directory, 0o755);
      const overrides = { master: { workerTimeoutMs: 3000 } };
      await Promise.all([
        start().then((server) => (this.#server = server)),
        LocalCluster.start({ directory, masters: 1, workers: 1, overrides }).then(
          (cluster) => (this.cluster = cluster),
        ),
      ]);
      const { endpoint, accessKey: accessKeyId, secretKey: secretAccessKey } = this.#server;
      this.#s3 = new S3({
        endpoint,
        region: "us-east-1",
        forcePathStyle: true,
        requestChecksumCalculation: "WHEN_REQUIRED",
        credentials: { accessKeyId, secretAccessKey },
      });
      this.tap = await S3Tap.start(endpoint);
      this.admin = await connect(this.cluster.config);
      await this.admin.setAttributes("/", { mode: 0o1777 });
    });

    after(async () => {
      try {
        await this.admin.close();
        await this.cluster.close();
      } finally {
        this.#s3.destroy();
        await Promise.all([this.tap.close(), this.#server.close()]);
        await rm(this.cluster.directory, { recursive: true, force: true });
      }
    });
  }

  /** Creates a bucket. The result changes it directly, and mounts it at `path`. */
  async bucket(path: string, { isVersioned = true } = {}) {
    const [s3, Bucket] = [this.#s3, `jobs-${randomUUID()}`];
    const { accessKey, secretKey } = this.#server;
    const options = { endpoint: this.tap.endpoint, accessKey, secretKey };
    const enableVersioning = () =>
      s3.putBucketVersioning({ Bucket, VersioningConfiguration: { Status: "Enabled" } });
    await s3.createBucket({ Bucket });
    if (isVersioned) await enableVersioning();
    return {
      name: Bucket,
      options,
      enableVersioning,
      mount: () => this.admin.mounts.add(path, `s3://${Bucket}`, { options, shared: true }),
      /** Returns the version id. */
      put: async (Key: string, Body: string, Metadata?: Record<string, string>) =>
        (await s3.putObject({ Bucket, Key, Body: Buffer.from(Body), Metadata })).VersionId!,
      get: async (Key: string) => (await s3.getObject({ Bucket, Key })).Body!.transformToString(),
      /** Adds a delete marker, or removes one version for good. */
      remove: (Key: string, VersionId?: string) => s3.deleteObject({ Bucket, Key, VersionId }),
      /** Lists at most 1,000 versions. */
      versions: async (Prefix?: string) =>
        (await s3.listObjectVersions({ Bucket, Prefix })).Versions ?? [],
    };
  }

  cli(...args: string[]) {
    return weir(this.cluster.configPath, ...args);
  }

  json<T>(...args: string[]): Promise<T> {
    return weirJson<T>(this.cluster.configPath, ...args);
  }

  /** Asserts that a command fails with a matching message. */
  async fails(message: RegExp, ...args: string[]): Promise<void> {
    const { status, stderr } = await this.cli(...args);
    assert.match(stderr, message);
    assert.notEqual(status, 0);
  }

  read(path: string, by = this.admin): Promise<string> {
    return text(by.readFile(path));
  }

  /** Runs a script whose standard output becomes `output`, and stays unpersisted. */
  async run(
    output: string,
    inputs: readonly string[],
    script: string,
    { by = this.admin, ...changes }: Partial<Job> & { by?: WeirClient } = {},
  ): Promise<LineageId> {
    const job = shellJob(script, { checkpoint: "lazy", keepRuns: 0, ...changes });
    const id = await by.lineages.record({ inputs, outputs: [output], job });
    await by.lineages.run(id);
    return id;
  }

  /** Replaces a run with one that has no inputs, and waits until the first is archived. */
  async archive(id: LineageId, by = this.admin): Promise<void> {
    const outputs = (await by.lineages.get(id)).outputs.map(({ path }) => path);
    const job = shellJob("echo replaced", { keepRuns: 0 });
    await by.lineages.run(await by.lineages.record({ inputs: [], outputs, job, replaces: id }));
    await this.untilArchived(id);
  }

  async untilArchived(id: number): Promise<void> {
    const isArchived = async () =>
      (await this.admin.lineages.get(id as LineageId)).history?.isArchived === true;
    await eventually(`run ${id} to be archived`, isArchived, 60_000);
  }

  async untilWritten(): Promise<void> {
    await eventually("an empty write-back queue", async () =>
      (await this.admin.mounts.all()).every(({ pendingOps }) => pendingOps === 0),
    );
  }
}
