/** A read-only view of a UFS, which rejects all changes without contacting the UFS. */
import { WeirError } from "../lib/errors.ts";
import { cannot } from "./paths.ts";
import type { UnderFileSystem } from "./types.ts";

export function readOnlyView(
  ufs: Pick<
    UnderFileSystem,
    | "uri"
    | "list"
    | "listTree"
    | "stat"
    | "propertiesOf"
    | "intendedOwnerOf"
    | "clientPropertiesOf"
    | "previousFingerprints"
    | "versionOf"
    | "read"
    | "newDisks"
    | "close"
  >,
  reason = "the mount is read-only",
): UnderFileSystem {
  const refuse = (verb: string) => (path: string) =>
    Promise.reject(new WeirError("ReadOnly", `${cannot(ufs, verb, path)}: ${reason}`));
  return {
    uri: ufs.uri,
    readOnly: true,
    list: (path, options) => ufs.list(path, options),
    listTree: async (path, options) => ufs.listTree?.(path, options),
    stat: (...all) => ufs.stat(...all),
    propertiesOf: async (path) => ufs.propertiesOf?.(path),
    intendedOwnerOf: async (path, fingerprint) => ufs.intendedOwnerOf?.(path, fingerprint),
    clientPropertiesOf: async (path, of) => ufs.clientPropertiesOf?.(path, of),
    previousFingerprints: async (path, fingerprint) =>
      (await ufs.previousFingerprints?.(path, fingerprint)) ?? [],
    versionOf: async (path, fingerprint) => ufs.versionOf?.(path, fingerprint),
    read: (path, options) => ufs.read(path, options),
    write: refuse("write"),
    forgetReplaced: refuse("change"),
    delete: refuse("delete"),
    deleteFiles: ([first]) => refuse("delete")(first?.path ?? ""),
    rename: refuse("rename"),
    mkdir: refuse("make directory"),
    symlink: refuse("make symbolic link"),
    setAttributes: refuse("change attributes of"),
    newDisks: async (listed) => (await ufs.newDisks?.(listed)) ?? [],
    close: () => ufs.close(),
  };
}
