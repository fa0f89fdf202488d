/** Bugs of attributes, access control lists, exchanges and times. */
import type { Mutant } from "./mutant.ts";

const lists = [
  "test/master/state/access/xattr.test.ts",
  "test/master/state/namespace/metadata-model.test.ts",
];
const exchanges = ["test/master/state/namespace/exchange.test.ts"];
const times = ["test/master/state/namespace/times.test.ts"];

export const metadataMutants: readonly Mutant[] = [
  {
    name: "leaves the access list as it was when the mode changes",
    file: "src/master/state/namespace/commands.ts",
    find: "  if (mode !== undefined) updateAclForMode(context, of, mode);\n",
    replace: "",
    suites: lists,
  },
  {
    name: "leaves the attributes of what is reaped",
    file: "src/master/state/namespace/reap-commands.ts",
    find: "  dropXattrs(context, of);\n",
    replace: "",
    suites: lists,
  },
  {
    name: "takes a directory with attributes away at once, and them never",
    file: "src/master/state/namespace/links.ts",
    find: "if (child.xattrCount === undefined) {",
    replace: "if (child.id > 0) {",
    suites: lists,
  },
  {
    name: "grants by inheritance what the maker did not ask for",
    file: "src/rpc/posix/acl.ts",
    find: "modeOfAcl(defaults, mode) & (mode | 0o7000)",
    replace: "modeOfAcl(defaults, mode) & 0o7777",
    suites: ["test/rpc/posix/acl.test.ts"],
  },
  {
    name: "moves a directory into itself by an exchange",
    file: "src/master/state/namespace/exchange.ts",
    find: 'if (second.inode.kind === "directory" && first',
    replace: 'if (second.inode.kind === "fifo" && first',
    suites: exchanges,
  },
  {
    name: "has a store rename one object over the other that it changes places with",
    file: "src/master/state/writeback/queue.ts",
    find: "  move(first, path, between, { directories: [first.link.parent] });\n",
    replace: "",
    suites: exchanges,
  },
  {
    name: "lets a listing have its word on a name that waits for its object",
    file: "src/master/state/writeback/queue.ts",
    find: "move(first, between, other, { arrival: second.link });",
    replace: "move(first, between, other, {});",
    suites: exchanges,
  },
  {
    name: "takes what lies between two places for what a dead write left behind",
    file: "src/ufs/local/listing.ts",
    find: 'if (after === "" && !isExchangePath(name)) await removeAbandoned',
    replace: 'if (after === "") await removeAbandoned',
    suites: ["test/ufs/local/local.test.ts"],
  },
  {
    name: "removes trees at once on a mount with hard links",
    file: "src/master/state/tree-ops/removal.ts",
    find: "(mountOf(context.state, directory.mountId)?.hardLinks ?? 0) > 0",
    replace: "directory.mountPoint",
    suites: ["test/master/writeback/surviving-names.test.ts"],
  },
  {
    name: "forgets to remove what lies too deep in a directory to be reached",
    file: "src/master/writeback/errors.ts",
    find: 'code === "NameTooLong" && isNoKey(reader, op)',
    replace: 'code === "NameTooLong" && op.action.kind === "delete"',
    suites: ["test/master/writeback/queue.test.ts"],
  },
  {
    name: "leaves the mode in the store that others have set there",
    file: "src/master/state/namespace/commands.ts",
    find: 'if (persistence !== "persisted") return false;',
    replace: 'if (persistence !== "none") return false;',
    suites: ["test/master/state/writeback/queue.test.ts"],
  },
  {
    name: "leaves a symbolic link without its further names in the store",
    file: "src/master/state/writeback/queue.ts",
    find: 'if (of.kind !== "symlink" || path === undefined',
    replace: 'if (of.kind !== "fifo" || path === undefined',
    suites: ["test/master/state/writeback/queue.test.ts"],
  },
  {
    name: "proposes credentials in the clear",
    file: "src/rpc/protocol/credentials.ts",
    find: "sealText(secret, value, key)",
    replace: "value",
    suites: ["test/rpc/protocol/credentials.test.ts"],
  },
  {
    name: "forgets the ctime in the rule of relatime",
    file: "src/rpc/posix/relatime.ts",
    find: "if (!isLater(atime, mtime) || !isLater(atime, ctime)) return true;",
    replace: "if (!isLater(atime, mtime)) return true;",
    suites: times,
  },
  {
    name: "takes a file whose attributes are being changed for another one",
    file: "src/master/state/mounts/load-commands.ts",
    find: "const isChanging = of.attributesOp !== undefined;",
    replace: "const isChanging = false;",
    suites: ["test/master/state/writeback/queue.test.ts"],
  },
  {
    name: "has a policy copy only what looks new",
    file: "src/master/state/policies/migrations.ts",
    find: "return newInodesFrom !== undefined && of.id >= newInodesFrom;",
    replace: "return false;",
    suites: ["test/master/state/policies/data-policies.test.ts"],
  },
  {
    name: "takes a store along that was mounted in a tree while it was removed",
    file: "src/master/state/tree-ops/removal.ts",
    find: "if (isFull && child.nlink > 2) needNoMountBelow(context, child);",
    replace: "",
    suites: ["test/master/state/writeback/queue.test.ts"],
  },
];
