/** Bugs of permissions: what somebody may do who should not, or may not who should. */
import type { Mutant } from "./mutant.ts";

const rules = ["test/rpc/posix/access.test.ts"];
const commands = [
  "test/master/state/access/permissions.test.ts",
  "test/master/state/access/permission-model.test.ts",
];
const identities = ["test/master/auth/identities.test.ts"];
const reads = ["test/master/auth/read-permissions.test.ts"];
const callers = ["test/client/callers.test.ts"];

export const accessMutants: readonly Mutant[] = [
  {
    name: "adds up what several groups of a list grant by halves",
    file: "src/rpc/posix/access.ts",
    find: "return groups.some(({ permissions }) => allows(permissions & mask));",
    replace: "return allows(groups.reduce((sum, { permissions }) => sum | permissions, 0) & mask);",
    suites: rules,
  },
  {
    name: "does not mask what a list grants to a user",
    file: "src/rpc/posix/access.ts",
    find: "return allows(user.permissions & mask);",
    replace: "return allows(user.permissions);",
    suites: rules,
  },
  {
    name: "lets an owner in by the bits of his group",
    file: "src/rpc/posix/access.ts",
    find: "const shift = caller.uid === of.uid ? 6 : isMember(caller, of.gid) ? 3 : 0;",
    replace: "const shift = isMember(caller, of.gid) ? 3 : caller.uid === of.uid ? 6 : 0;",
    suites: rules,
  },
  {
    name: "lets anybody remove names from a sticky directory",
    file: "src/master/state/access/permissions.ts",
    find: "if (!isDeniedBySticky(context.caller, directory, child)) return;",
    replace: "if (child.id > 0) return;",
    suites: commands,
  },
  {
    name: "moves directories that their mover may not write",
    file: "src/master/state/access/permissions.ts",
    find: `source.kind === "directory" && sourceParent.id !== targetParent.id`,
    replace: `source.kind === "directory" && sourceParent.id > targetParent.id`,
    suites: commands,
  },
  {
    name: "makes inodes for whom the command says",
    file: "src/master/state/access/permissions.ts",
    find: "if (made.uid !== caller.uid) {",
    replace: "if (made.uid < 0) {",
    suites: commands,
  },
  {
    name: "removes a tree as a whole for who may remove its name",
    file: "src/master/state/tree-ops/removal.ts",
    find: "if (context.caller !== undefined && !mayTakeAll(context, directory)) {",
    replace: "if (context.caller !== undefined && directory.childCount < 0) {",
    suites: commands,
  },
  {
    name: "keeps setuid on what somebody else has written",
    file: "src/master/state/access/permissions.ts",
    find: "return hasSetId && context.caller !== undefined ? withoutSetId(of) : of.mode;",
    replace: "return hasSetId && context.index < 0 ? withoutSetId(of) : of.mode;",
    suites: commands,
  },
  {
    name: "takes uid 0 for the superuser where it is to be nobody",
    file: "src/master/auth/identities.ts",
    find: `if (squash === "root" && sent.uid === 0) return { uid, gid, groups: [] };`,
    replace: `if (squash === "root" && sent.uid < 0) return { uid, gid, groups: [] };`,
    suites: identities,
  },
  {
    name: "believes a client's groups where a table has them",
    file: "src/master/auth/identities.ts",
    find: "if (this.#groupsOf === undefined) return sent;",
    replace: "if (sent.gid >= 0) return sent;",
    suites: identities,
  },
  {
    name: "walks through directories that the caller may not search",
    file: "src/master/state/namespace/path-walk.ts",
    find: "at = lookup(reader, above.id, name, caller);",
    replace: "at = lookup(reader, above.id, name);",
    suites: reads,
  },
  {
    name: "tells the names in a directory to who may only search it",
    file: "src/master/handlers/namespace.ts",
    find: "const needed = permission.read | permission.execute;",
    replace: "const needed = permission.execute;",
    suites: reads,
  },
  {
    name: "takes the word of anybody that he has opened a file",
    file: "src/master/auth/read-permissions.ts",
    find: "(opened && isOwner(caller, of))",
    replace: "opened",
    suites: reads,
  },
  {
    name: "tells cached names to callers who may not search the directory",
    file: "src/client/metadata/inode-metadata.ts",
    find: "(this.caller === undefined || (await this.#maySearch(parent)))",
    replace: "(this.caller !== null || (await this.#maySearch(parent)))",
    suites: callers,
  },
  {
    name: "leads callers through directories that they may not search",
    file: "src/client/metadata/inode-metadata.ts",
    find: "status !== undefined && this.#mayPass(status) ? known",
    replace: "status !== undefined ? known",
    suites: callers,
  },
  {
    name: "decides from a cached mode where a list does",
    file: "src/client/metadata/inode-metadata.ts",
    find: "return status.hasAcl !== true && mayAccess",
    replace: "return mayAccess",
    suites: callers,
  },
  {
    name: "opens a file that is being written here to callers who may not read it",
    file: "src/client/files/open-files.ts",
    find: "const fresh = await this.#metadata.freshStatus(inode, asks);\n      const own = writer.show();",
    replace: "const own = writer.show();\n      const fresh = own;",
    suites: callers,
  },
  {
    name: "takes others' files with a sticky directory that is removed as a whole",
    file: "src/master/state/tree-ops/removal.ts",
    find: "if (isDeniedBySticky(caller, directory, everybodys)) return false;",
    replace: "",
    suites: [
      "test/master/state/access/permissions.test.ts",
      "test/master/tree-ops/removal.test.ts",
    ],
  },
  {
    name: "takes directories with others in them for ones that may go as a whole",
    file: "src/master/state/tree-ops/removal.ts",
    find: "|| directory.nlink > 2) return false;",
    replace: ") return false;",
    suites: ["test/master/tree-ops/removal.test.ts"],
  },
  {
    name: "counts what a user may not remove once for each leader",
    file: "src/master/state/tree-ops/removal.ts",
    find: "if (names.length === 0 && error === undefined) progress.forgetFailures();",
    replace: "",
    suites: ["test/master/tree-ops/removal.test.ts"],
  },
];
