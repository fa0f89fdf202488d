/** `weir fs getfattr|setfattr|getfacl|setfacl`: extended attributes and ACLs. */
import { fromText } from "../../../client/path-names.ts";
import { WeirError } from "../../../lib/errors.ts";
import type { AccessLists } from "../../../client/metadata/acls.ts";
import type { WeirClient } from "../../../client/client.ts";
import type { Acl } from "../../../rpc/inode-rules/acl.ts";
import {
  aclLines,
  baseEntries,
  parseAclText,
  withEntries,
  withoutEntries,
} from "../../format/acl-text.ts";
import { withPaths } from "../../attempt.ts";
import type { CliContext, CommonOptions, AddCommand } from "../../context.ts";
import { printResult } from "../../format/output.ts";
import { parsePath, showPath } from "../../paths.ts";

export function registerXattrs(command: AddCommand, context: CliContext): void {
  command("getfattr <path>", "Show the extended attributes of a file or directory", [
    "getfattr /data/a.txt",
    "getfattr --name user.comment /data/a.txt",
  ])
    .option("-n, --name <name>", "Show only this attribute")
    .action((path: string, options: CommonOptions & { name?: string }) =>
      withPaths(context, options, ["read the attributes of", path], async (client, output) => {
        const at = parsePath(path);
        const names =
          options.name === undefined ? await client.listXattrs(at) : [fromText(options.name)];
        const values: [string, Uint8Array][] = [];
        for (const name of names) values.push([name, await client.getXattr(at, name)]);
        const base64 = (value: Uint8Array) => Buffer.from(value).toString("base64");
        const attributes = Object.fromEntries(
          values.map(([name, value]) => [showPath(name), base64(value)]),
        );
        printResult(output, { path, attributes }, () =>
          values.map(([name, value]) => `${showPath(name)}=${shownValue(value)}\n`).join(""),
        );
      }),
    );
  command("setfattr <path>", "Set or remove an extended attribute", [
    'setfattr --name user.comment --value "first draft" /data/a.txt',
    "setfattr --name user.key --value 0x00ff /data/a.txt",
    "setfattr --remove user.comment /data/a.txt",
  ])
    .option("-n, --name <name>", "Attribute to set, including its namespace")
    .option("-v, --value <value>", "Text, hex after 0x, or base64 after 0s (default: empty)")
    .option("-x, --remove <name>", "Attribute to remove")
    .action(
      (path: string, options: CommonOptions & { name?: string; value?: string; remove?: string }) =>
        withPaths(context, options, ["change the attributes of", path], async (client, output) => {
          const { name, value = "", remove } = options;
          if ((name === undefined) === (remove === undefined)) {
            throw new WeirError("InvalidArgument", "expected either --name or --remove");
          }
          const at = parsePath(path);
          if (remove !== undefined) await client.removeXattr(at, fromText(remove));
          else await client.setXattr(at, fromText(name!), valueOf(value));
          printResult(output, { path, name: name ?? remove }, () => "");
        }),
    );
}

/** Formats a value like getfattr(1): as text if it is printable, otherwise as base64. */
function shownValue(value: Uint8Array): string {
  const bytes = Buffer.from(value);
  const text = bytes.toString("utf8");
  // Decoding replaces invalid UTF-8, so the value is valid text only if encoding it again gives the
  // original bytes.
  const isText = Buffer.from(text, "utf8").equals(bytes) && !/\p{Cc}/u.test(text);
  return isText ? JSON.stringify(text) : `0s${bytes.toString("base64")}`;
}

/** @throws WeirError `InvalidArgument` for invalid hex after `0x` or base64 after `0s` */
function valueOf(text: string): Uint8Array {
  if (/^0x/i.test(text)) {
    const bytes = Buffer.from(text.slice(2), "hex");
    if (bytes.length * 2 === text.length - 2) return bytes;
    throw new WeirError("InvalidArgument", `Cannot use the value "${text}": invalid hex`);
  }
  if (/^0s/i.test(text)) {
    const bytes = Buffer.from(text.slice(2), "base64");
    if (bytes.toString("base64") === text.slice(2)) return bytes;
    throw new WeirError("InvalidArgument", `Cannot use the value "${text}": invalid base64`);
  }
  return Buffer.from(text, "utf8");
}

interface SetAclOptions {
  readonly modify?: string;
  readonly remove?: string;
  readonly removeAll?: true;
  readonly removeDefault?: true;
  readonly default?: true;
  readonly mask: boolean;
}

export function registerAcls(command: AddCommand, context: CliContext): void {
  command("getfacl <path>", "Show the access control lists (ACLs) of a path", [
    "getfacl /data",
  ]).action((path: string, options: CommonOptions) =>
    withPaths(context, options, ["read the access list of", path], async (client, output) => {
      const { status, access, defaults } = await client.getAcls(parsePath(path));
      const { uid, gid } = status;
      printResult(output, { path, uid, gid, access, defaults: defaults ?? [] }, () =>
        [
          `# file: ${path}`,
          `# owner: ${uid}`,
          `# group: ${gid}`,
          ...aclLines(access),
          ...aclLines(defaults ?? [], "default:"),
          "",
        ].join("\n"),
      );
    }),
  );
  command("setfacl <path>", "Change the access control lists (ACLs) of a path", [
    "setfacl --modify u:1001:rw,g:2000:r /data/a.txt",
    "setfacl --default --modify g:2000:rwx /data",
    "setfacl --remove u:1001 /data/a.txt",
    "setfacl --remove-all /data/a.txt",
  ])
    .option("-m, --modify <entries>", "Add or change entries, such as u:1001:rw,g:2000:r")
    .option("-x, --remove <entries>", "Remove entries, such as u:1001,g:2000")
    .option("-b, --remove-all", "Remove all entries except owner, group and other")
    .option("-k, --remove-default", "Remove the default ACL of a directory")
    .option("-d, --default", "Apply the entries to the default ACL, which new files inherit")
    .option("-n, --no-mask", "Do not recalculate the mask")
    .action((path: string, options: CommonOptions & SetAclOptions) =>
      withPaths(context, options, ["change the access list of", path], async (client, output) => {
        await changeAcls(client, path, options);
        printResult(output, { path }, () => "");
      }),
    );
}

async function changeAcls(client: WeirClient, path: string, options: SetAclOptions): Promise<void> {
  const { modify, remove, removeAll, removeDefault } = options;
  if (modify === undefined && remove === undefined && !removeAll && !removeDefault) {
    throw new WeirError(
      "InvalidArgument",
      "expected --modify, --remove, --remove-all or --remove-default",
    );
  }
  const isDefault = options.default === true;
  const added = modify === undefined ? none : parseAclText(modify, { isDefault, isRemoval: false });
  const removed =
    remove === undefined ? none : parseAclText(remove, { isDefault, isRemoval: true });
  const at = parsePath(path);
  const before = await client.getAcls(at);
  const takesDefaults = removeAll === true || removeDefault === true;
  const access = changed(removeAll ? baseEntries(before.access) : before.access, {
    added: added.access,
    removed: removed.access,
    keepsMask: !options.mask,
  });
  // If there is no default ACL to modify, a new one starts with the owner, group and other entries
  // of the access ACL.
  const base = takesDefaults ? undefined : before.defaults;
  const changesDefaults = added.defaults.length + removed.defaults.length > 0;
  const defaults = changesDefaults
    ? changed(base ?? baseEntries(before.access), {
        added: added.defaults,
        removed: removed.defaults,
        keepsMask: !options.mask,
      })
    : [];
  const lists: { -readonly [K in keyof AccessLists]?: Acl } = {};
  if (access !== before.access) lists.access = access;
  if (changesDefaults || (takesDefaults && before.defaults !== undefined)) {
    lists.defaults = defaults;
  }
  await client.setAcls(at, lists);
}

const none = { access: [], defaults: [] } as const;

function changed(
  acl: Acl,
  by: { readonly added: Acl; readonly removed: Acl; readonly keepsMask: boolean },
): Acl {
  let now = acl;
  if (by.removed.length > 0) now = withoutEntries(now, by.removed, by.keepsMask);
  if (by.added.length > 0) now = withEntries(now, by.added, by.keepsMask);
  return now;
}
