/**
 * The driver's record of one mount: a directory on the node, which the mount pod shares.
 *
 *   config/       weir.yaml, token and ca.crt
 *   fuse/volume   the FUSE mount point
 *   key           a hash of the pod template and of the volume without its credentials
 *   session/      lets a restarted mount release the locks and leases of a killed one
 *   targets/      a symbolic link to each directory at which a pod uses the mount
 *   volume.json   the volume without its credentials
 *
 * It lives in /run, so tokens reach no disk, and a reboot ends the records along with the mounts.
 *
 * Invariant: a record with a target is complete. One without may be partial, and is only removed.
 */
import { createHash } from "node:crypto";
import {
  existsSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  readlinkSync,
  rmSync,
  symlinkSync,
  unlinkSync,
} from "node:fs";
import { join } from "node:path";
import type { Config } from "../../lib/config/config.ts";
import { WeirError } from "../../lib/errors.ts";
import { replaceFile } from "../../lib/os/private-files.ts";
import { removeMountPoint } from "./binds.ts";
import type { Volume } from "./volume.ts";

/** The subdirectories that a mount pod gets, as volumes of the same names. */
export const sharedDirectories = ["config", "fuse", "session", "targets"] as const;

export class MountState {
  /** Also the name of the mount pod. */
  readonly name: string;
  readonly directory: string;
  readonly mountPoint: string;

  constructor(root: string, name: string) {
    this.name = name;
    this.directory = join(root, name);
    this.mountPoint = join(this.directory, "fuse/volume");
  }

  static list(root: string): MountState[] {
    return readdirSync(root).map((name) => new MountState(root, name));
  }

  create({ config, token, ca, ...description }: Volume, key: string): void {
    for (const name of sharedDirectories) {
      mkdirSync(join(this.directory, name), { recursive: true, mode: 0o700 });
    }
    this.#write("volume.json", JSON.stringify(description));
    this.#write("config/weir.yaml", config);
    this.#write("key", key);
    this.#setCredentials({ token, ca });
  }

  volume(): Omit<Volume, "config" | "token" | "ca"> {
    return JSON.parse(this.#read("volume.json")) as Volume;
  }

  /**
   * Returns whether another pod may share this mount. The pod's volume must have the same `key`,
   * and the token and CA that the mount currently uses.
   */
  serves({ token, ca }: Volume, key: string): boolean {
    if (!this.isUsed() || this.#read("key") !== key) return false;
    return this.#read("config/token") === token && this.#read("config/ca.crt") === `${ca}\n`;
  }

  /**
   * Gives the running mount new credentials, if they are for the same cluster and user. With those
   * of another cluster or user, the mount would lose its session and the writes to its open files.
   * @throws WeirError `AlreadyExists` for a change that a running mount cannot follow
   */
  renew(volume: Volume): void {
    const { path, isReadOnly, user } = this.volume();
    const [old, next] = [clusterOf(this.#read("config/weir.yaml")), clusterOf(volume.config)];
    const hasSameAddresses = old.addresses === next.addresses;
    const knownCas = this.#read("config/ca.crt");
    const sharesCa = certificatesIn(volume.ca).some((each) => knownCas.includes(each));
    // During a CA rotation the old and the new bundle overlap.
    const isSameCluster = old.name === next.name && sharesCa;
    if (isSameCluster && volume.user === user) this.#setCredentials(volume);
    const refused = (what: string) =>
      new WeirError(
        "AlreadyExists",
        `Cannot change the ${what} of a volume in use: "${path}" stays mounted as "${user}". Hint: replace the pod`,
      );
    if (!isSameCluster || !hasSameAddresses) throw refused("cluster or server addresses");
    if (volume.user !== user || volume.path !== path || volume.isReadOnly !== isReadOnly) {
      throw refused("user, path or access mode");
    }
  }

  /** A mount removes its session file only after it has committed all of its writes. */
  hasSessionFile(): boolean {
    const directory = join(this.directory, "session");
    if (!existsSync(directory)) return false;
    const entries = readdirSync(directory, { recursive: true, withFileTypes: true });
    return entries.some((entry) => entry.isFile() && entry.name.endsWith(".session"));
  }

  /** Replaces the token and CA files. The running mount rereads them without a restart. */
  #setCredentials({ token, ca }: Pick<Volume, "token" | "ca">): void {
    this.#write("config/ca.crt", `${ca}\n`);
    this.#write("config/token", token);
  }

  targets(): string[] {
    const links = join(this.directory, "targets");
    if (!existsSync(links)) return [];
    return readdirSync(links).map((name) => readlinkSync(join(links, name)));
  }

  isUsed(): boolean {
    return this.targets().length > 0;
  }

  addTarget(target: string): void {
    if (!this.targets().includes(target)) symlinkSync(target, this.#linkTo(target));
  }

  removeTarget(target: string): void {
    if (this.targets().includes(target)) unlinkSync(this.#linkTo(target));
  }

  async remove(): Promise<void> {
    // Only `rmdir` touches the mount point and its parent. A recursive removal that met a mount
    // would delete the volume's files.
    await removeMountPoint(this.mountPoint);
    await removeMountPoint(join(this.directory, "fuse"));
    rmSync(this.directory, { recursive: true, force: true });
  }

  #linkTo(target: string): string {
    return join(this.directory, "targets", createHash("sha256").update(target).digest("hex"));
  }

  #read(name: string): string {
    return readFileSync(join(this.directory, name), "utf8");
  }

  #write(name: string, text: string): void {
    const file = join(this.directory, name);
    if (!existsSync(file) || readFileSync(file, "utf8") !== text) replaceFile(file, text);
  }
}

function clusterOf(config: string): { name: string; addresses: string } {
  const { clusterName, masters } = JSON.parse(config) as Config;
  return { name: clusterName, addresses: JSON.stringify(masters) };
}

function certificatesIn(pem: string): string[] {
  return pem.match(/-----BEGIN CERTIFICATE-----[^-]+/g) ?? [];
}
