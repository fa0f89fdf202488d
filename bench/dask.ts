/**
 * `dask`: one Dask job on the same zarr array through s3fs, through Weir and on a local disk. The S3
 * server is used directly (`near`) and behind far-store.ts (`far`). dask-job.py measures.
 */
import { execFileSync } from "node:child_process";
import { join } from "node:path";
import { ControlledProcess } from "../test/support/local-cluster.ts";
import { s3Server } from "../test/support/servers/s3-server.ts";
import { withTempDir } from "../test/support/temp-dir.ts";
import { farBytesPerSecond, farLatencyMs } from "./far-store.ts";
import { compare, type Figure, figure } from "./figure.ts";
import type { BenchOptions } from "./options.ts";
import { optionsOf } from "./s3.ts";

interface Result {
  readonly server: "near" | "far";
  readonly codec: string;
  readonly setup: string;
  /** In MB/s of the decoded array. */
  readonly rates: Record<
    "s3fs" | "disk" | "cold" | "cached" | "cached-rest" | "mount" | "mount-again",
    number
  >;
}

export async function run({ only }: BenchOptions): Promise<Figure[]> {
  const near = optionsOf(await s3Server());
  return withTempDir(async (directory) => {
    const proxy = new ControlledProcess({
      name: "far store",
      command: process.execPath,
      args: ["--import=tsx", join(import.meta.dirname, "far-store.ts"), near["endpoint"]!],
      logPath: join(directory, "far-store.log"),
      environment: {},
    });
    proxy.start();
    try {
      const { port } = await proxy.ready();
      const far = { ...near, endpoint: `http://127.0.0.1:${String(port)}` };
      const codecs = only.length > 0 ? only : ["zstd", "raw"];
      const output = execFileSync("sh", ["scripts/python.sh", "python", "bench/dask-job.py"], {
        input: JSON.stringify({ directory, codecs, servers: { near, far } }),
        stdio: ["pipe", "pipe", "inherit"],
      });
      return (JSON.parse(output.toString()) as Result[]).flatMap(figuresOf);
    } finally {
      await proxy.kill();
    }
  });
}

function figuresOf({ server, codec, setup, rates }: Result): Figure[] {
  const distance = `; ${farLatencyMs} ms, ${farBytesPerSecond / 1e6} MB/s per connection`;
  const fullSetup = setup + (server === "far" ? distance : "");
  const row = (way: keyof typeof rates, peer: "s3fs" | "disk") => {
    const name = `${way}-${server}-${codec}${peer === "disk" ? "-to-disk" : ""}`;
    return compare(figure("dask", name, rates[way], "MB/s", fullSetup), {
      name: peer === "disk" ? "local disk, in the page cache" : peer,
      value: rates[peer],
    });
  };
  return [
    row("cold", "s3fs"),
    row("cached", "s3fs"),
    row("cached-rest", "s3fs"),
    row("cached", "disk"),
    row("mount", "disk"),
    row("mount-again", "disk"),
  ];
}
