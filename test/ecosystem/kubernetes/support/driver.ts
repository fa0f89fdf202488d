/** Installs the CSI driver, and declares volumes for it. */
import type { V1Volume } from "@kubernetes/client-node";
import { until } from "./cluster.ts";
import type { Namespace } from "./namespace.ts";
import { installWeir, type Release, type Values } from "./release.ts";

/** Returns the name of the driver in a namespace. It is unique, so that drivers can coexist. */
export const driverName = (namespace: Namespace): string => `${namespace.name}.weir.io`;

/** Installs only the driver, with additional `csi` values, into a `privileged` namespace. */
export async function installDriver(namespace: Namespace, csi: Values = {}): Promise<Release> {
  const values = {
    cluster: { enabled: false },
    csi: { enabled: true, driverName: driverName(namespace), ...csi },
  };
  const release = await installWeir(namespace, { name: "system", values });
  const isUnused = async () => (await namespace.pods(release.selector("mount"))).length === 0;
  namespace.defer(() => until("the mount pods to end", isUnused));
  return release;
}

/** Stores a new token of an existing user in a Secret, which has the user's name by default. */
export async function createVolumeSecret(
  cluster: Release,
  { user, name = user, namespace }: { user: string; name?: string; namespace: Namespace },
): Promise<void> {
  await namespace.apply(await cluster.weir("token", "create", user, "--volume-secret", name));
}

/** Returns a pod's inline volume. `mountOptions` are separated by commas. */
export function inlineVolume(
  driver: Release,
  volume: { name: string; secret: string; path: string; mountOptions?: string },
): V1Volume {
  const { name, secret, ...volumeAttributes } = volume;
  const nodePublishSecretRef = { name: secret };
  return {
    name,
    csi: { driver: driverName(driver.namespace), volumeAttributes, nodePublishSecretRef },
  };
}
