/** Sets up and probes the hosts, disks, machines and bucket that a run's faults require. */
import { join } from "node:path";
import type { Host } from "../../test/support/local-cluster.ts";
import { type Means, needing } from "../faults/kinds.ts";
import { lacks } from "../lacks.ts";
import { type Bucket, makeBucket } from "./bucket.ts";
import { Disk } from "./disk.ts";
import { Machine } from "./machine.ts";
import { bridgeAddress, type Names, Network } from "./network.ts";
import { Proxies } from "./proxies.ts";

/** Disk size for a master's journal and metastore, or for a worker's tiers. */
const diskBytes = 384 * 2 ** 20;

export interface Surroundings {
  readonly links: Network | Proxies;
  /** Keyed by process name. Empty if no fault needs them. */
  readonly disks: ReadonlyMap<string, Disk>;
  readonly machines: ReadonlyMap<string, Machine>;
  readonly bucket: Bucket | undefined;
}

export interface SurroundOptions {
  readonly directory: string;
  readonly faults: readonly string[];
  readonly names: Names;
  readonly hasBucket: boolean;
  readonly skewsMounts: boolean;
  readonly spareHosts: readonly string[];
  /** Registers a cleanup function to run after all processes have exited. */
  readonly atTheEnd: (close: () => unknown) => void;
}

/** @throws Error naming the faults that this machine cannot inject and how to exclude them */
export async function surround(options: SurroundOptions): Promise<Surroundings> {
  const { directory, faults, names, hasBucket, atTheEnd } = options;
  const { masters, workers, clients } = names;
  const madeFor = async <T>(means: Means, make: () => Promise<T>) => {
    const wanted = needing(means, faults).join(",");
    if (wanted === "") return undefined;
    return await make().catch((cause: unknown) => {
      const { message } = cause as Error;
      throw new Error(`Cannot inject ${wanted} here: ${message}; skip with --without ${wanted}`, {
        cause,
      });
    });
  };

  const links = lacks("netns")
    ? await Proxies.create(names)
    : await Network.create([...masters, ...workers, ...clients, ...options.spareHosts]);
  atTheEnd(() => links.close());
  if (links instanceof Network) await madeFor("shaping", () => links.probe());

  const disks = new Map<string, Disk>();
  const mountFor = async (owners: readonly string[]) => {
    for (const name of owners) {
      const disk = await Disk.mount(join(directory, name), diskBytes);
      atTheEnd(() => disk.close());
      disks.set(name, disk);
    }
    // Any sync(2) on the machine spoils the probe, so a run that only fills disks does without.
    if (faults.some((kind) => !kind.startsWith("fill-"))) await disks.get(owners[0]!)!.probe();
  };
  await madeFor("masters' disks", () => mountFor(masters));
  await madeFor("workers' disks", () => mountFor(workers));

  const machines = await madeFor("machines", () =>
    Machine.createAll(directory, [...masters, ...workers, ...(options.skewsMounts ? clients : [])]),
  );
  const address = links instanceof Network ? bridgeAddress : "127.0.0.1";
  const bucket = hasBucket ? await makeBucket(address) : undefined;
  atTheEnd(() => bucket?.close());
  return { links, disks, machines: machines ?? new Map<string, Machine>(), bucket };
}

/** Where the process of that name runs. */
export function hostIn({ links, machines }: Surroundings, name: string): Host {
  if (links instanceof Proxies) {
    // Without namespaces, a signal must end orphans. Clients get SIGTERM so that they unmount.
    const signal = name.startsWith("client") ? "TERM" : "KILL";
    return { address: "127.0.0.1", command: ["setpriv", "--pdeathsig", signal] };
  }
  const { address, command } = links.host(name);
  return { address, command: [...command, ...(machines.get(name)?.command ?? [])] };
}
