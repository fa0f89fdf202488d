/** The file systems that `workday` compares. Every user can reach their mounts, except that of `rootless`. */
import { spawnSync } from "node:child_process";
import { chown, mkdir, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { mountedAt } from "../../src/fuse/mount-point.ts";
import { eventually } from "../../test/support/eventually.ts";
import { freePorts } from "../../test/support/free-ports.ts";
import { ControlledProcess } from "../../test/support/local-cluster.ts";
import { releasedBuild } from "../../test/support/released-builds.ts";
import { RootlessWeir } from "../everyday/rootless.ts";
import { seaweedFs, type System, Weir } from "../everyday/systems.ts";
import { tool } from "../reads/systems.ts";

export interface Mounted extends Omit<System, "remount"> {
  /** The path of the mount namespace that has the mount, if it is not this process's. */
  readonly namespace?: string;
  /** Runs a program as the only user who can enter the mount, and returns its output. */
  asOwner?(...words: string[]): Promise<string>;
}

interface Place {
  /** An empty directory for the system's state. */
  readonly home: string;
  /** An empty bucket, with the options `endpoint`, `accessKey` and `secretKey`. */
  readonly bucket: { readonly uri: string; readonly options: Readonly<Record<string, string>> };
  /** The user and group that will work on the mount. */
  readonly uid: number;
}

const settleTimeoutMs = 1_800_000;

export const systems: Readonly<Record<string, (place: Place) => Mounted | Promise<Mounted>>> = {
  weir: (place) => weir(place, {}),
  deferred: (place) => weir(place, { WEIR_FUSE_DEFER_COMMITS: "true" }),
  rootless,
  release: async (place) => weir(place, {}, await releasedBuild(17)),
  seaweedfs: ({ home }) => seaweedFs(home),
  rclone,
};

function weir(
  { home, bucket }: Place,
  environment: Record<string, string>,
  installed?: string,
): Mounted {
  const cluster = new Weir(home, { WEIR_FUSE_ALLOW_OTHER: "true", ...environment }, installed);
  const isWrittenBack = async () => (await cluster.command("writeback", "ls", "--json")) === "[]\n";
  return {
    mountPoint: join(cluster.mountPoint, "s3"),
    async start() {
      await cluster.start();
      await cluster.command(...(await mountArguments({ home, bucket, uid: 0 })));
    },
    async settle() {
      await eventually("write-back", isWrittenBack, settleTimeoutMs, 2000);
    },
    destroy: () => cluster.destroy(),
  };
}

/** Writes the bucket's options to files that only `uid` can read, and returns the command to mount it. */
async function mountArguments({ home, bucket, uid }: Place): Promise<string[]> {
  const words = ["fs", "mount", "/s3", bucket.uri];
  for (const [name, value] of Object.entries(bucket.options)) {
    await writeFile(join(home, name), value, { mode: 0o600 });
    await chown(join(home, name), uid, uid);
    words.push("--option", `${name}=@file:${join(home, name)}`);
  }
  return words;
}

function rootless(place: Place): Mounted {
  const cluster = new RootlessWeir(place.home, place.uid);
  const isWrittenBack = async () => (await cluster.command("writeback", "ls", "--json")) === "[]\n";
  return {
    mountPoint: join(cluster.mountPoint, "s3"),
    get namespace() {
      return cluster.namespace;
    },
    asOwner: (...words) => cluster.asOwner(...words),
    async start() {
      await cluster.start();
      await cluster.command(...(await mountArguments(place)));
    },
    async settle() {
      await eventually("write-back", isWrittenBack, settleTimeoutMs, 2000);
    },
    destroy: () => cluster.destroy(),
  };
}

/** `rclone mount` with its full cache, from which it uploads in the background. */
function rclone({ home, bucket: { uri, options }, uid }: Place): Mounted {
  const mountPoint = join(home, "mnt");
  let mount: ControlledProcess | undefined;
  let control = "";
  const isUploaded = async () => {
    const response = await fetch(`http://${control}/vfs/stats`, { method: "POST" });
    const { diskCache } = (await response.json()) as { diskCache: Record<string, number> };
    return diskCache["uploadsQueued"] === 0 && diskCache["uploadsInProgress"] === 0;
  };
  return {
    mountPoint,
    async start() {
      await mkdir(mountPoint);
      control = `127.0.0.1:${(await freePorts(1))[0]}`;
      mount = new ControlledProcess({
        name: "rclone",
        command: tool("rclone"),
        args: [
          ...[
            "mount",
            uri.replace("s3://", ":s3:"),
            mountPoint,
            "--s3-provider=Minio",
            "--config=",
          ],
          ...["--vfs-cache-mode=full", `--cache-dir=${home}/cache`, "--s3-directory-markers"],
          ...["--allow-other", `--uid=${uid}`, `--gid=${uid}`, "--rc", `--rc-addr=${control}`],
        ],
        logPath: join(home, "rclone.log"),
        environment: {
          RCLONE_S3_ENDPOINT: options["endpoint"]!,
          RCLONE_S3_ACCESS_KEY_ID: options["accessKey"]!,
          RCLONE_S3_SECRET_ACCESS_KEY: options["secretKey"]!,
        },
      });
      mount.start();
      await eventually("rclone to mount", () => mountedAt(mountPoint)).catch(
        async (cause: unknown) => {
          throw new Error(`rclone did not mount: ${await mount!.log()}`, { cause });
        },
      );
    },
    async settle() {
      await eventually("rclone's uploads", isUploaded, settleTimeoutMs, 1000);
    },
    destroy() {
      mount?.signal("SIGKILL");
      spawnSync("umount", ["--lazy", mountPoint]);
    },
  };
}
