/** Converts between the status of an HDFS entry and its attributes in Weir, and changes them. */
import { ignoreRefusal } from "../../lib/ufs-failures.ts";
import { HostUsers } from "./host-users.ts";
import { intendedOwnerName } from "../intended-owner.ts";
import { ownerOnly, plainModeOf } from "../permissions.ts";
import type { UfsAttributes } from "../types.ts";
import type { UfsStat } from "../entries.ts";
import { type FileStatus, WebHdfs } from "./client.ts";

export function fingerprintOf({ type, fileId, modificationTime, length }: FileStatus): string {
  if (type === "DIRECTORY") return "directory";
  return `${fileId ?? ""}.${modificationTime}.${length}`;
}

export function fingerprintIfAny(status: FileStatus | undefined): string | undefined {
  return status && fingerprintOf(status);
}

export class HdfsAttributes {
  readonly #hdfs: WebHdfs;
  readonly #users: HostUsers;

  constructor(hdfs: WebHdfs, users: HostUsers) {
    this.#hdfs = hdfs;
    this.#users = users;
  }

  statOf(status: FileStatus): UfsStat {
    const { type, length, permission, owner, group, modificationTime } = status;
    const mode = Number.parseInt(permission, 8);
    const sec = Math.floor(modificationTime / 1000);
    return {
      kind: type === "FILE" ? "file" : type === "DIRECTORY" ? "directory" : "symlink",
      size: length,
      ...(status.aclBit === true ? ownerOnly(mode) : { mode }),
      uid: this.#users.uidOf(owner),
      gid: this.#users.gidOf(group),
      mtime: { sec, nsec: (modificationTime - sec * 1000) * 1_000_000 },
      fingerprint: fingerprintOf(status),
      target: type === "SYMLINK" ? "" : undefined,
      ...(type === "DIRECTORY" && { directoryId: status.fileId?.toString() }),
    };
  }

  /** Sets the owner, the mtime and then the mode (chown may clear bits). Returns the new status. */
  async change(
    where: string,
    attributes: UfsAttributes,
    operation: string,
    { isNewFile = false } = {},
  ): Promise<FileStatus> {
    const status = await this.#hdfs.requireStatus(where, operation);
    const { uid, gid, acls, mtime } = attributes;
    let mode = plainModeOf(attributes);
    // Weir does not replace HDFS ACLs, such as inherited ones. An empty mask disables them.
    if (mode !== undefined && acls !== undefined && status.aclBit === true)
      ({ mode } = ownerOnly(mode));
    const owner =
      uid === undefined || uid === this.#users.uidOf(status.owner)
        ? undefined
        : this.#users.userOf(uid);
    const group =
      gid === undefined || gid === this.#users.gidOf(status.group)
        ? undefined
        : this.#users.groupOf(gid);
    if (owner !== undefined || group !== undefined) {
      const change = this.#hdfs.change(where, { op: "SETOWNER", owner, group }, operation);
      // Ignore a refusal. Only the HDFS superuser can change owners, and that must not fail a
      // write.
      const isSet = await change.then(() => true, ignoreRefusal);
      if (isSet !== true && owner !== undefined && isNewFile) {
        await this.#hdfs
          .setXattr(where, intendedOwnerName, String(uid), operation)
          .catch(() => undefined);
      }
    }
    const setMode = (bits: number) =>
      this.#hdfs.change(
        where,
        { op: "SETPERMISSION", permission: (bits & 0o1777).toString(8) },
        operation,
      );
    const oldMode = Number.parseInt(status.permission, 8);
    // Even the owner needs write permission to set the mtime.
    const needsWriteBit = mtime !== undefined && (oldMode & 0o200) === 0;
    if (needsWriteBit) await setMode(oldMode | 0o200);
    try {
      if (mtime !== undefined) {
        const modificationtime = mtime.sec * 1000 + Math.floor(mtime.nsec / 1_000_000);
        await this.#hdfs.change(where, { op: "SETTIMES", modificationtime }, operation);
      }
    } finally {
      if (mode !== undefined || needsWriteBit) await setMode(mode ?? oldMode);
    }
    return this.#hdfs.requireStatus(where, operation);
  }
}
