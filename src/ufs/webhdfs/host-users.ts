/** Maps HDFS user and group names to this host's numeric ids. Numeric names map to themselves. */
import { readFile } from "node:fs/promises";
import { type Users, usersOf } from "../../lib/os/user-files.ts";

const nobody = 65_534;

export class HostUsers {
  readonly #users: ReadonlyMap<string, number>;
  readonly #groups: ReadonlyMap<string, number>;

  private constructor({ uidOfName, gidOfName }: Users) {
    this.#users = uidOfName;
    this.#groups = gidOfName;
  }

  /** Reads passwd(5) and group(5) files. A missing file counts as empty. */
  static async read(passwd = "/etc/passwd", group = "/etc/group"): Promise<HostUsers> {
    const [users, groups] = await Promise.all(
      [passwd, group].map((path) => readFile(path, "utf8").catch(() => "")),
    );
    return new HostUsers(usersOf({ passwd: users!, group: groups! }));
  }

  /** Returns the user's id, or that of `nobody` for an unknown name. */
  uidOf(name: string): number {
    return idOf(this.#users, name);
  }

  gidOf(name: string): number {
    return idOf(this.#groups, name);
  }

  userOf(uid: number): string {
    return nameOf(this.#users, uid);
  }

  groupOf(gid: number): string {
    return nameOf(this.#groups, gid);
  }
}

function idOf(ids: ReadonlyMap<string, number>, name: string): number {
  return ids.get(name) ?? (/^\d{1,10}$/.test(name) ? Number(name) : nobody);
}

function nameOf(ids: ReadonlyMap<string, number>, target: number): string {
  for (const [name, id] of ids) if (id === target) return name;
  return String(target);
}
