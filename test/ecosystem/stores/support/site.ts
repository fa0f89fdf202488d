/** A cluster with default settings and a FUSE mount, which the tests of one store share. */
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { promisify } from "node:util";
import { WeirClient } from "../../../../src/client/client.ts";
import { silentLogger } from "../../../../src/lib/logger.ts";
import { unmount } from "../../../../src/lib/os/unmount.ts";
import { eventually } from "../../../support/eventually.ts";
import { type ControlledProcess, LocalCluster } from "../../../support/local-cluster.ts";
import type { TestBucket } from "./store.ts";

export const waitMs = 600_000;

export class Site {
  client!: WeirClient;
  directory!: string;
  #cluster: LocalCluster | undefined;
  #fuse: ControlledProcess | undefined;

  async start(): Promise<void> {
    this.directory = await mkdtemp(join(tmpdir(), "weir-stores-"));
    this.#cluster = await LocalCluster.start({
      directory: this.directory,
      masters: 1,
      // Restore the default, which test clusters shorten.
      overrides: { master: { workerSuspectMs: undefined } },
      beside: (cluster) => [(this.#fuse = cluster.process("fuse", "fuse", []))],
      startTimeoutMs: 180_000,
    });
    const { config } = this.#cluster;
    this.client = await WeirClient.connect({ config, logger: silentLogger, name: "test" });
  }

  async close(): Promise<void> {
    await this.client?.close();
    await this.#fuse?.kill();
    await unmount(join(this.directory, "mnt"), { lazy: true }).catch(() => undefined);
    await this.#cluster?.close();
    await rm(this.directory, { recursive: true, force: true });
  }

  /** Mounts a bucket at `mnt/NAME`. */
  async mount(name: string, { uri, options }: ReturnType<TestBucket["target"]>): Promise<void> {
    await this.client.mounts.add(`/${name}`, uri, { options });
    await eventually("the mount to appear", () => this.sh(`test -d mnt/${name}`));
  }

  /** Runs a script in the directory that contains `mnt`, and returns its output. */
  async sh(script: string): Promise<string> {
    const options = { cwd: this.directory, env: { ...process.env, LC_ALL: "C" } };
    const words = ["--norc", "-euo", "pipefail", "-c", script];
    return (await promisify(execFile)("bash", words, options)).stdout;
  }

  /** Waits until every change has reached its store. Fails if one keeps failing. */
  async writtenBack(): Promise<void> {
    const { writeback } = this.client;
    const check = async () => {
      if ((await writeback.count()) === 0) return [];
      const { writeback: ops } = await writeback.page({
        after: undefined,
        onlyFailed: false,
        limit: 10,
      });
      const stuck = ops.filter(({ attempts }) => attempts >= 6);
      return stuck.length > 0 && stuck;
    };
    assert.deepEqual(await eventually("write-back to finish", check, waitMs, 500), []);
  }

  /** Returns the reported conflicts as `KIND PATH`, and dismisses them. */
  async takeConflicts(): Promise<string[]> {
    const conflicts = await this.client.writeback.conflicts();
    await this.client.writeback.dismiss(conflicts);
    return conflicts.map(({ kind, path }) => `${kind} ${path}`);
  }
}
