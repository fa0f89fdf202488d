/** Runs real programs briefly on each FUSE transport. `npm run programs` runs longer workloads. */
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { mountBy, Trial } from "../../programs/mounts.ts";
import { programs } from "../../programs/programs.ts";
import { mountedAt } from "../../../src/fuse/mount-point.ts";
import { unmount } from "../../../src/lib/os/unmount.ts";
import { type ControlledProcess, LocalCluster } from "../../support/local-cluster.ts";

const transports = ["kernel", "native"] as const;
/** Kernel transport only: slow workloads, and random calls that hit the limits of libfuse 2. */
const onKernelAlone = ["git", "fio", "lanes", "calls"];
/** Duration of the randomized workloads in seconds. Interactive runs use one second each. */
const longer: Readonly<Record<string, number>> =
  process.env.CI === "true" ? { calls: 120, appends: 30 } : {};

describe("a mount behaves like a local disk [needs: fuse] [needs: programs]", function () {
  this.timeout(180_000 + 1000 * (longer.calls ?? 0));
  let directory: string;
  let cluster: LocalCluster;
  let mounts: readonly ControlledProcess[];

  before(async () => {
    directory = await mkdtemp(join(tmpdir(), "weir-programs-"));
    cluster = await LocalCluster.start({
      directory,
      masters: 1,
      workers: 1,
      startTimeoutMs: 60_000,
      // The locks of a killed mount remain until this timeout.
      overrides: { master: { sessionTimeoutMs: 3000 } },
      beside: (of) => (mounts = transports.map((transport) => mountBy(transport, of))),
    });
  });

  after(async () => {
    await Promise.all((mounts ?? []).map((each) => each.kill()));
    for (const transport of transports) {
      const mountPoint = join(directory, transport);
      while ((await mountedAt(mountPoint)) !== undefined) await unmount(mountPoint, { lazy: true });
    }
    await cluster?.close();
    await rm(directory, { recursive: true, force: true });
  });

  for (const [name, program] of Object.entries(programs)) {
    // Skip npm, which installs thousands of files.
    if (name === "npm") continue;
    it(`for ${name}: ${program.does}`, async () => {
      const seconds = longer[name] ?? 1;
      const trial = new Trial(directory, { seconds, seed: 1, isShort: true });
      const running = transports.map(async (transport, i) => {
        if (transport === "native" && onKernelAlone.includes(name)) return;
        await trial.run(name, program, { transport, process: mounts[i]! });
      });
      await Promise.all(running);
    });
  }
});
