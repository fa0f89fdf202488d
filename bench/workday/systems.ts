/** The file systems that `workday` compares. Every user of the machine can reach their mounts. */
import { spawnSync } from "node:child_process";
import { mkdir, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { mountedAt } from "../../src/fuse/mount-point.ts";
import { eventually } from "../../test/support/eventually.ts";
import { freePorts } from "../../test/support/free-ports.ts";
import { ControlledProcess } from "../../test/support/local-cluster.ts";
import { seaweedFs, type System, Weir } from "../everyday/systems.ts";
import { tool } from "../reads/systems.ts";

export type Mounted = Omit<System, "remount">;

interface Place {
  /** An empty directory for the system's state. */
  readonly home: string;
  /** An empty bucket, with the options `endpoint`, `accessKey` and `secretKey`. */
  readonly bucket: { readonly uri: string; readonly options: Readonly<Record<string, string>> };
  /** The user and group that will work on the mount. */
  readonly uid: number;
}

const settleTimeoutMs = 1_800_000;

export const systems: Readonly<Record<string, (place: Place) => Mounted>> = {
  weir: (place) => weir(place, {}),
  deferred: (place) => weir(place, { WEIR_FUSE_DEFER_COMMITS: "true" }),
  seaweedfs: ({ home }) => seaweedFs(home),
  rclone,
};

function weir({ home, bucket }: Place, environment: Record<string, string>): Mounted {
  const cluster = new Weir(home, { WEIR_FUSE_ALLOW_OTHER: "true", ...environment });
  const isWrittenBack = async () => (await cluster.command("writeback", "ls", "--json")) === "[]\n";
  return {
    mountPoint: join(cluster.mountPoint, "s3"),
    async start() {
      await cluster.start();
      const flags: string[] = [];
      for (const [name, value] of Object.entries(bucket.options)) {
        await writeFile(join(home, name), value, { mode: 0o600 });
        flags.push("--option", `${name}=@file:${join(home, name)}`);
      }
      await cluster.command("fs", "mount", "/s3", bucket.uri, ...flags);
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
