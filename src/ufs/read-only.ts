/** A read-only view of a store: what would change it is refused before it is tried. */
import { WeirError } from "../lib/errors.ts";
import { cannot } from "./paths.ts";
import type { UnderFileSystem } from "./types.ts";

export function readOnlyView(
  store: Pick<
    UnderFileSystem,
    "uri" | "list" | "stat" | "propertiesOf" | "formerOf" | "read" | "close"
  >,
  why = "the mount is read-only",
): UnderFileSystem {
  const refuse = (verb: string) => (path: string) =>
    Promise.reject(new WeirError("ReadOnly", `${cannot(store, verb, path)}: ${why}`));
  return {
    uri: store.uri,
    readOnly: true,
    list: (path, options) => store.list(path, options),
    stat: (path) => store.stat(path),
    propertiesOf: async (path) => store.propertiesOf?.(path),
    formerOf: async (path, fingerprint) => (await store.formerOf?.(path, fingerprint)) ?? [],
    read: (path, options) => store.read(path, options),
    write: refuse("write"),
    forgetReplaced: refuse("change"),
    delete: refuse("delete"),
    deleteFiles: ([first]) => refuse("delete")(first?.path ?? ""),
    rename: refuse("rename"),
    mkdir: refuse("make directory"),
    symlink: refuse("make symbolic link"),
    setAttributes: refuse("change attributes of"),
    close: () => store.close(),
  };
}
