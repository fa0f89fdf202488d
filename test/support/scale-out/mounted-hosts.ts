/**
 * A cluster in which each worker's host has its own name, network namespace and FUSE mount. It must run
 * under scripts/in-namespaces.sh, whose end removes all processes and mounts.
 */
import { mkdir } from "node:fs/promises";
import { join } from "node:path";
import type { Network } from "../../../jepsen-like/cluster/network.ts";
import { type Host, LocalCluster, type LocalClusterOptions } from "../local-cluster.ts";

const startTimeoutMs = 180_000;

/** `network` must have the hosts `master-1` and `names`, which are `worker-1` and so on. */
export async function startMountedHosts(
  network: Network,
  names: readonly string[],
  options: Pick<LocalClusterOptions, "directory" | "quotaBytes" | "overrides">,
) {
  /** A mount must not see the others' tiers, or it would read them directly. */
  function hostOf(name: string): Host {
    const own = name.replace(/-mount$/, "");
    const host = network.host(own);
    const hidden = own === name ? [] : names.filter((each) => each !== own);
    const hiding = hidden.map((each) => `mount -t tmpfs hidden ${join(options.directory, each)}`);
    const script = [`hostname ${own}`, ...hiding, 'exec "$@"'].join("\n");
    const unshare = ["unshare", "--uts", ...(own === name ? [] : ["--mount"])];
    return { ...host, command: [...host.command, ...unshare, "sh", "-ec", script, "sh"] };
  }

  const counts = { masters: 1, workers: names.length } as const;
  const cluster = await LocalCluster.start({ ...options, ...counts, hostOf, startTimeoutMs });
  await mkdir(cluster.config.fuse.mountPoint);
  const mounts = names.map((name) => cluster.process(`${name}-mount`, "fuse", []));
  for (const mount of mounts) mount.start();
  await Promise.all(mounts.map((mount) => mount.ready(startTimeoutMs)));
  /** The arguments of nsenter(1) after which a command sees each host's mount. */
  const entries = mounts.map(({ pid }) => [`--mount=/proc/${pid!}/ns/mnt`]);
  return { cluster, mounts, entries };
}
