/** One upload, one rename and one cold stream of a large file at a slow store, against rclone's defaults. */
import { execFile } from "node:child_process";
import { cp, mkdir, rename, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { promisify } from "node:util";
import { CreateBucketCommand, S3Client } from "@aws-sdk/client-s3";
import { contentOf } from "../../test/support/servers/synthetic-bucket.ts";
import { using } from "../everyday/systems.ts";
import { compare, type Figure, figure, timed } from "../figure.ts";
import { tool } from "../reads/systems.ts";
import { withMinio } from "../s3-api/minio.ts";
import { logged, medians } from "../throughput/figures.ts";
import { MeteredCluster } from "../throughput/metered-cluster.ts";
import { mib, runJob } from "../throughput/workload.ts";
import type { Part } from "./part.ts";
import { bytesPerSecond, latencyMs, SlowStore } from "./slow-store.ts";

export function distantStore({ home, shardMib, runs }: Part): Promise<Figure[]> {
  const fileBytes = 8 * shardMib * mib;
  const setup = `${fileBytes / mib} MiB at ${latencyMs} ms and ${bytesPerSecond / 1e6} MB/s per request`;
  return withMinio(async ({ endpoint, credentials }) => {
    const s3 = new S3Client({ endpoint, credentials, region: "us-east-1", forcePathStyle: true });
    for (const Bucket of ["weir", "rclone"]) await s3.send(new CreateBucketCommand({ Bucket }));
    await using store = await SlowStore.start(endpoint);
    store.objectBytes = fileBytes;
    const source = join(home, "source");
    await writeFile(source, contentOf(0, 0, fileBytes));
    const env = {
      RCLONE_CONFIG: "",
      RCLONE_S3_PROVIDER: "Minio",
      RCLONE_S3_ENDPOINT: store.endpoint,
      RCLONE_S3_ACCESS_KEY_ID: credentials.accessKeyId,
      RCLONE_S3_SECRET_ACCESS_KEY: credentials.secretAccessKey,
    };
    const rclone = (...args: string[]) => promisify(execFile)(tool("rclone"), args, { env });

    const figures: Figure[] = [];
    const measure = async (name: string, ours: () => Promise<unknown>, theirs: string[]) => {
      const peer = async (work: () => Promise<unknown>) => {
        store.takeMaxInFlight();
        return { rate: fileBytes / mib / (await timed(work)), requests: store.takeMaxInFlight() };
      };
      const other = await peer(() => rclone(...theirs));
      const own = await peer(ours);
      const row = (suffix: string, field: keyof typeof own, unit: string) =>
        compare(figure("node", `${name}${suffix}`, own[field], unit, setup), {
          name: `rclone ${theirs[0]}`,
          value: other[field],
        });
      figures.push(
        ...logged([row("", "rate", "MiB/s"), row("-in-flight", "requests", "requests")]),
      );
    };

    return await using(new MeteredCluster(home, {}), async (weir) => {
      await weir.mountBucket("/far", "weir", { endpoint: store.endpoint, credentials });
      for (let run = 1; run <= runs; run++) {
        const directory = join(weir.mountPoint, "far", `${run}`);
        await mkdir(directory);
        const [first, second] = [join(directory, "model.tmp"), join(directory, "model")];
        const [theirFirst, theirSecond] = [`:s3:rclone/${run}.tmp`, `:s3:rclone/${run}`];
        const upload = () => cp(source, first).then(() => weir.settle());
        await measure("distant-upload", upload, ["copyto", source, theirFirst]);
        const move = () => rename(first, second).then(() => weir.settle());
        await measure("distant-rename", move, ["moveto", theirFirst, theirSecond]);
        await weir.command("fs", "free", `/far/${run}`);
        await weir.remount();
        const files = { paths: [second], fileBytes, isFromBucket: true, checksEndsOnly: true };
        const read = () => runJob({ action: "read", ...files });
        await measure("distant-stream", read, ["copyto", theirSecond, join(home, `copy-${run}`)]);
      }
      return medians(figures);
    });
  });
}
