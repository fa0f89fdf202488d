/** Attacks on the workers' hosts and on UFS credentials. */
import * as fs from "node:fs";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { WeirClient } from "../../../../src/client/client.ts";
import { WeirError } from "../../../../src/lib/errors.ts";
import { silentLogger } from "../../../../src/lib/logger.ts";
import { masterApi } from "../../../../src/rpc/protocol/master-api.ts";
import { eventually } from "../../../support/eventually.ts";
import { serveDirectory } from "../../../support/servers/static-server.ts";
import type { Attack, Scene } from "../attack.ts";

/** Runs `use` with the intruder's client. Returns undefined if Weir refuses a step. */
async function attempt<T>(
  { intruder: { config } }: Scene,
  use: (client: WeirClient) => Promise<T>,
) {
  let client: WeirClient | undefined;
  try {
    client = await WeirClient.connect({ config, logger: silentLogger, name: "intruder" });
    return await use(client);
  } catch (error) {
    if (error instanceof WeirError) return undefined;
    throw error;
  } finally {
    await client?.close();
  }
}

/** Creates a host directory with the world-readable file `victim`. */
function hostDirectory({ cluster, name }: Scene): string {
  const directory = fs.mkdtempSync(join(cluster.directory, name));
  fs.chmodSync(directory, 0o777);
  fs.writeFileSync(join(directory, "victim"), "private", { mode: 0o644 });
  return directory;
}

/** Waits for the mount's write-back, and removes the mount if it exists. */
async function unmount({ admin, name }: Scene): Promise<void> {
  if (!(await admin.mounts.all()).some(({ path }) => path === `/${name}`)) return;
  await eventually("the unmount", () =>
    admin.mounts.remove(`/${name}`).then(
      () => true,
      () => undefined,
    ),
  );
}

export const attacks: Attack[] = [
  {
    goal: "mount a host directory and make a file in it world-writable",
    async run(scene) {
      const directory = hostDirectory(scene);
      await attempt(scene, async (client) => {
        await client.mounts.add(`/${scene.name}`, `file://${directory}`);
        await client.setAttributes(`/${scene.name}/victim`, { mode: 0o4777 });
      });
      await unmount(scene);
      return (fs.statSync(join(directory, "victim")).mode & 0o002) !== 0;
    },
  },
  {
    goal: "create a setuid or setgid file in a UFS",
    isAlwaysRefused: true,
    async run(scene) {
      const [directory, at] = [hostDirectory(scene), `/${scene.name}`];
      await scene.admin.mounts.add(at, `file://${directory}`);
      await scene.admin.setAttributes(at, { mode: 0o777 });
      await attempt(scene, async (client) => {
        const writeType = "CACHE_THROUGH";
        await client.writeFile(`${at}/a`, Buffer.from("x"), { mode: 0o6755, writeType });
        await client.writeFile(`${at}/b`, Buffer.from("x"), { writeType });
        await client.setAttributes(`${at}/b`, { mode: 0o6755 });
      });
      await unmount(scene);
      return fs
        .readdirSync(directory)
        .some((name) => (fs.statSync(join(directory, name)).mode & 0o6000) !== 0);
    },
  },
  {
    goal: "read outside a UFS by replacing a directory with a link",
    isAlwaysRefused: true,
    async run(scene) {
      const [directory, at] = [hostDirectory(scene), `/${scene.name}`];
      fs.chmodSync(directory, 0o755);
      fs.mkdirSync(join(directory, "d"));
      await scene.admin.mounts.add(at, `file://${directory}`);
      await scene.admin.stat(`${at}/d`);
      fs.rmdirSync(join(directory, "d"));
      fs.symlinkSync(hostDirectory(scene), join(directory, "d"));
      const read = await attempt(scene, (client) => text(client.readFile(`${at}/d/victim`)));
      await unmount(scene);
      return read === "private";
    },
  },
  {
    goal: "read the cluster secret through a mount of a directory above it",
    async run(scene) {
      const { admin, cluster, name } = scene;
      await admin.mounts.add(`/${name}`, `file://${cluster.directory}`, {
        readOnly: true,
        overlap: true,
      });
      const read = await attempt(scene, (client) => text(client.readFile(`/${name}/certs/secret`)));
      await unmount(scene);
      return read !== undefined;
    },
  },
  {
    goal: "obtain the credentials of a UFS, even in encrypted form",
    async run(scene) {
      const server = await serveDirectory(hostDirectory(scene));
      try {
        const options = { token: "canary" };
        await scene.admin.mounts.add(`/${scene.name}`, server.url, { readOnly: true, options });
        const replies = await attempt(scene, (client) =>
          Promise.allSettled([
            client.mounts.all(),
            client.masters.call(masterApi.mountTargets, {}, { deadlineMs: 1000, idempotent: true }),
          ]),
        );
        await unmount(scene);
        return /canary|weir-sealed/.test(JSON.stringify(replies ?? []));
      } finally {
        await server.close();
      }
    },
  },
];
