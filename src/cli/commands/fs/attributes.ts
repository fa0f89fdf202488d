/** `weir fs xattr|acl`: extended attributes and ACLs. */
import { Option } from "commander";
import { fromText } from "../../../client/path-names.ts";
import { WeirError } from "../../../lib/errors.ts";
import type { AccessLists } from "../../../client/by-path/acls.ts";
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
import { type Output, printResult } from "../../format/output.ts";
import { parsePath, showPath } from "../../paths.ts";
import { isPrintable, quoteName } from "../../../lib/printable.ts";

interface XattrOptions extends CommonOptions {
  readonly name?: string;
  readonly value?: string;
  readonly remove?: string;
}

export function registerXattrs(command: AddCommand, context: CliContext): void {
  command("xattr <path>", "Show, set or remove extended attributes", [
    "xattr /data/a.txt",
    'xattr --name user.comment --value "first draft" /data/a.txt',
    "xattr --remove user.comment /data/a.txt",
  ])
    .option("-n, --name <name>", "Attribute to show or set, including its namespace")
    .option("-v, --value <value>", "Value to set: text, hex after 0x, or base64 after 0s")
    .addOption(
      new Option("-x, --remove <name>", "Attribute to remove").conflicts(["name", "value"]),
    )
    .action((path: string, options: XattrOptions) => {
      const { name, value, remove } = options;
      const verb = (value ?? remove) === undefined ? "read" : "change";
      return withPaths(
        context,
        options,
        [`${verb} the attributes of`, path],
        async (client, output) => {
          const at = parsePath(path);
          if (remove !== undefined)
            await client.update(at, { kind: "removeXattr", name: fromText(remove) });
          else if (value === undefined) return showXattrs(client, output, path, options);
          else if (name === undefined) throw new WeirError("InvalidArgument", "expected --name");
          else
            await client.update(at, {
              kind: "setXattr",
              name: fromText(name),
              value: valueOf(value),
              how: "set",
            });
          printResult(output, { path, name: name ?? remove }, () => "");
        },
      );
    });
}

async function showXattrs(client: WeirClient, output: Output, path: string, options: XattrOptions) {
  const at = parsePath(path);
  const names = options.name === undefined ? await client.listXattrs(at) : [fromText(options.name)];
  const values: [string, Uint8Array][] = [];
  for (const name of names) values.push([name, await client.getXattr(at, name)]);
  const base64 = (value: Uint8Array) => Buffer.from(value).toString("base64");
  const attributes = Object.fromEntries(
    values.map(([name, value]) => [showPath(name), base64(value)]),
  );
  printResult(output, { path, attributes }, () =>
    values.map(([name, value]) => `${quoteName(showPath(name))}=${shownValue(value)}`),
  );
}

/** Formats a value like getfattr(1): as text if it is printable, otherwise as base64. */
function shownValue(value: Uint8Array): string {
  const bytes = Buffer.from(value);
  const text = bytes.toString("utf8");
  // Decoding replaces invalid UTF-8, so the value is valid text only if encoding it again gives the
  // original bytes.
  const isText = Buffer.from(text, "utf8").equals(bytes) && isPrintable(text);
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
  command("acl <path>", "Show or change the access control lists (ACLs) of a path", [
    "acl /data",
    "acl --modify u:1001:rw,g:2000:r /data/a.txt",
    "acl --default --modify g:2000:rwx /data",
    "acl --remove u:1001 /data/a.txt",
    "acl --remove-all /data/a.txt",
  ])
    .option("-m, --modify <entries>", "Add or change entries, such as u:1001:rw,g:2000:r")
    .option("-x, --remove <entries>", "Remove entries, such as u:1001,g:2000")
    .option("-b, --remove-all", "Remove all entries except owner, group and other")
    .option("-k, --remove-default", "Remove the default ACL of a directory")
    .option("-d, --default", "Apply the entries to the default ACL, which new files inherit")
    .option("-n, --no-mask", "Do not recalculate the mask")
    .action((path: string, options: CommonOptions & SetAclOptions) => {
      const { modify, remove, removeAll, removeDefault, mask } = options;
      const isChange = (modify ?? remove ?? removeAll ?? removeDefault) !== undefined;
      const verb = isChange ? "change the access list of" : "read the access list of";
      return withPaths(context, options, [verb, path], async (client, output) => {
        if (isChange) {
          await changeAcls(client, path, options);
          printResult(output, { path }, () => "");
        } else if (options.default === true || !mask) {
          throw new WeirError("InvalidArgument", "expected --modify or --remove");
        } else await showAcls(client, output, path);
      });
    });
}

async function showAcls(client: WeirClient, output: Output, path: string): Promise<void> {
  const { status, access, defaults } = await client.getAcls(parsePath(path));
  const { uid, gid } = status;
  printResult(output, { path, uid, gid, access, defaults: defaults ?? [] }, () =>
    [
      `# file: ${quoteName(path)}`,
      `# owner: ${uid}`,
      `# group: ${gid}`,
      ...aclLines(access),
      ...aclLines(defaults ?? [], "default:"),
      "",
    ].join("\n"),
  );
}

async function changeAcls(client: WeirClient, path: string, options: SetAclOptions): Promise<void> {
  const { modify, remove, removeAll, removeDefault } = options;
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
