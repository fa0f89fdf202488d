/** The mounts of this machine, from the kernel's table: who looks at a mount itself may wait for ever. */
import { readFileSync } from "node:fs";

/** A line of /proc/self/mountinfo. */
export interface Mounted {
  readonly mountPoint: string;
  /** `major:minor` of its device. */
  readonly device: string;
  readonly type: string;
  readonly source: string;
  /** The user who mounted it, where the file system tells: FUSE does. */
  readonly user?: number;
}

/** All mounts, the later ones over the earlier ones. */
export function mountTable(): Mounted[] {
  return parseMountInfo(readFileSync("/proc/self/mountinfo", "latin1"));
}

/** The mount at exactly this path, the topmost where there are several. */
export function mountAt(path: string): Mounted | undefined {
  return mountTable().findLast((each) => each.mountPoint === path);
}

export function isOfWeir(mounted: Pick<Mounted, "type"> | undefined): boolean {
  return mounted?.type === "fuse.weir";
}

/**
 * proc(5): `36 35 98:0 /root /mount/point options … - type source superoptions`. Of a text that was read as latin1, one character
 * for each byte: blanks are octal escapes there, all else is as it is.
 */
export function parseMountInfo(table: string): Mounted[] {
  return table
    .split("\n")
    .filter((line) => line !== "")
    .map((line) => {
      const fields = line.split(" ");
      const type = fields.indexOf("-") + 1;
      const user = /(?:^|,)user_id=(\d+)/.exec(fields[type + 2] ?? "")?.[1];
      return {
        mountPoint: decodeField(fields[4] ?? ""),
        device: fields[2] ?? "",
        type: fields[type] ?? "",
        source: decodeField(fields[type + 1] ?? ""),
        ...(user === undefined ? {} : { user: Number(user) }),
      };
    });
}

function decodeField(field: string): string {
  const bytes = field.replace(/\\([0-7]{3})/g, (_, octal: string) =>
    String.fromCharCode(Number.parseInt(octal, 8)),
  );
  return Buffer.from(bytes, "latin1").toString("utf8");
}
