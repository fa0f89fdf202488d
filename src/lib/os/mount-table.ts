/** Reads the kernel's mount table. Unlike accessing a mount, this never hangs. */
import { readFileSync } from "node:fs";
import { realpath } from "node:fs/promises";
import { basename, dirname, join, resolve } from "node:path";

/** The name under which a Weir mount's root directory may be bind-mounted; see fuse/kernel/attach.ts. */
export const rootAliasName = ".weir-root";

/** A line of /proc/self/mountinfo. */
export interface Mounted {
  readonly mountPoint: string;
  /** `major:minor` of its device. */
  readonly device: string;
  readonly type: string;
  readonly source: string;
  /** For a bind mount of a subdirectory, its path in the file system. */
  readonly root?: string;
  /** Uid of the mounting user, which FUSE mounts report. */
  readonly user?: number;
  /** The options of the file system, and then those of this mount of it, separated by commas. */
  readonly options?: string;
}

/** Returns all mounts. Later entries cover earlier ones at the same path. */
export function mountTable(): Mounted[] {
  return parseMountInfo(readFileSync("/proc/self/mountinfo", "latin1"));
}

/** Returns the topmost mount whose mount point is exactly `path`. */
export function mountAt(path: string): Mounted | undefined {
  return mountTable().findLast((each) => each.mountPoint === path);
}

/**
 * Returns a directory's path in the mount table. Resolves symbolic links only in its parent,
 * because accessing the mount could hang.
 */
export async function pathInTable(...segments: string[]): Promise<string> {
  const path = resolve(...segments);
  return join(await realpath(dirname(path)).catch(() => dirname(path)), basename(path));
}

/** Returns the mount that an open file is on, or undefined if it has been detached. */
export function mountOfDescriptor(fd: number): Mounted | undefined {
  const id = /^mnt_id:\s*(\d+)/m.exec(readFileSync(`/proc/self/fdinfo/${fd}`, "latin1"))?.[1];
  const lines = readFileSync("/proc/self/mountinfo", "latin1").split("\n");
  return parseMountInfo(lines.find((line) => line.startsWith(`${id} `)) ?? "")[0];
}

export function isWeirMount(mounted: Pick<Mounted, "type"> | undefined): boolean {
  return mounted?.type === "fuse.weir";
}

/**
 * Parses proc(5) lines: `36 35 98:0 /root /mount/point options … - type source superoptions`.
 * `table` must be read as latin1. White space in fields appears as octal escapes.
 */
export function parseMountInfo(table: string): Mounted[] {
  return table
    .split("\n")
    .filter((line) => line !== "")
    .map((line) => {
      const fields = line.split(" ");
      const type = fields.indexOf("-") + 1;
      const user = /(?:^|,)user_id=(\d+)/.exec(fields[type + 2] ?? "")?.[1];
      const root = withoutRootAlias(decodeField(fields[3] ?? ""));
      return {
        mountPoint: decodeField(fields[4] ?? ""),
        device: fields[2] ?? "",
        type: fields[type] ?? "",
        source: decodeField(fields[type + 1] ?? ""),
        options: `${fields[type + 2] ?? ""},${fields[5] ?? ""}`,
        ...(root === "/" ? {} : { root }),
        ...(user === undefined ? {} : { user: Number(user) }),
      };
    });
}

function withoutRootAlias(root: string): string {
  const [, first, ...rest] = root.split("/");
  return first === rootAliasName ? `/${rest.join("/")}` : root;
}

function decodeField(field: string): string {
  const bytes = field.replace(/\\([0-7]{3})/g, (_, octal: string) =>
    String.fromCharCode(Number.parseInt(octal, 8)),
  );
  return Buffer.from(bytes, "latin1").toString("utf8");
}
