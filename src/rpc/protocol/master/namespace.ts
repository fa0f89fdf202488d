/** The master's RPC methods that read the namespace and locate file data. */
import type { Position } from "../../../lib/ids.ts";
import { fieldSince } from "../../../lib/codec/additions.ts";
import {
  appended,
  boolean,
  bytes,
  type Infer,
  list,
  name,
  optional,
  struct,
  text,
  union,
  unsigned,
  word,
} from "../../../lib/codec/schema.ts";
import { cover, leaseGrant, leaseMode } from "../directory-leases.ts";
import { blockFileId, inodeId as inode, sessionId as session, writeId } from "../ids.ts";
import { fileLock } from "../../inode-rules/locks.ts";
import { method } from "../../tcp/method.ts";
import { fileLayout } from "../types/layouts.ts";
import { fileStatus } from "../namespace.ts";
import { blockToken, tokenRenewal } from "../../../security/block-tokens.ts";
import { consistency, appliedIndex, optionalCaller, holder } from "./fields.ts";
import { clientProperties, propertyFaultSchema } from "../../../lib/object-properties.ts";

/** The parts of a lookup's result that the client may cache under its directory leases. */
const lookupCover = struct({
  own: optional(cover),
  parentStatus: fileStatus,
  parentLink: optional(struct({ parent: inode, name, cover })),
  /** Those of the `expired` names that are fresh again. */
  renewed: list(struct({ name, cover })),
});
export type LookupCover = Infer<typeof lookupCover>;

/** The time until a response's names are due for a sync with the UFS. No client keeps them longer. */
const freshForMs = fieldSince(18, unsigned());

export const namespaceMethods = {
  lookup: method(
    "lookup",
    struct({
      parent: inode,
      name,
      consistency,
      caller: optionalCaller,
      holder,
      /**
       * Adds `cover` if the holder has a lease there, and the layout if it covers the file. `expired`
       * are cached names in the directory that is looked up, of which `maxRenewedNames` count.
       */
      withCover: appended(struct({ expired: list(name) })),
      /** Adds the layout of the file's first window, if that is short and the caller may read it. */
      withLayout: appended(boolean),
    }),
    struct({
      appliedIndex,
      status: fileStatus,
      layout: appended(fileLayout),
      cover: appended(lookupCover),
      /** See `resolve`. */
      rest: appended(name),
      freshForMs,
    }),
  ),
  /**
   * Resolves an absolute path. If `follow` is set, a symbolic link in the last component is
   * followed. The response has no `parent` for the root.
   */
  resolve: method(
    "resolve",
    struct({
      path: name,
      consistency,
      caller: optionalCaller,
      follow: appended(boolean),
      holder,
      /** Also checks read permission, which saves a round trip when opening a file. */
      forReading: appended(boolean),
      /** With `forReading`, as in `lookup`. */
      withLayout: appended(boolean),
      /**
       * Disables following symbolic links. A link before the last component causes `NotDirectory`.
       */
      noSymlinks: appended(boolean),
      /** Describes a file that is being overwritten as it was before. See `layout.version`. */
      asObject: appended(boolean),
      /** Names of extended attributes to read together with the status. */
      xattrs: appended(list(name)),
      /** With `forReading`, adds the S3 properties, which may take a request to the UFS. */
      withProperties: appended(boolean),
      /** Properties to check against the limits of the mount that the path is on. */
      checkProperties: appended(clientProperties),
      /**
       * The range that the caller reads next, which may exceed the file. The lookup of a cold file
       * then fetches its start. A length of 0 forbids that. Default: recent reads decide.
       */
      willRead: appended(struct({ offset: unsigned(), length: unsigned() })),
    }),
    struct({
      appliedIndex,
      status: fileStatus,
      parent: optional(inode),
      layout: appended(fileLayout),
      /** The requested attributes that exist and that the caller may read. */
      xattrs: appended(list(struct({ name, value: bytes }))),
      properties: appended(clientProperties),
      /** The first limit that `checkProperties` violates. */
      propertyFault: appended(propertyFaultSchema),
      /** The path leads into a data set. `status` is its root, and this is the path below that. */
      rest: appended(name),
    }),
  ),
  /**
   * Opens up to `maxResolvedFiles` paths for reading, following symbolic links, and returns an
   * outcome for each. `layouts` and `token` are as in `list`. Only the leader answers.
   */
  resolveFiles: method(
    "resolveFiles",
    struct({
      paths: list(
        struct({ path: name, willRead: struct({ offset: unsigned(), length: unsigned() }) }),
      ),
      /** As in `BlockRange`: no reader is waiting yet. `load` needs the role of a data job. */
      keep: appended(word("hint", "load")),
      /** For a mount: paths start here and follow no symbolic link, and `lookups` is filled. */
      parent: appended(inode),
      caller: optionalCaller,
      holder,
    }),
    struct({
      appliedIndex,
      outcomes: list(
        union({
          found: { inode },
          failed: { code: text, message: text },
          indexed: { root: inode, rest: name },
        }),
      ),
      /** The result of `lookup` with `withCover` for each file, if the holder may use leases. */
      lookups: list(struct({ appliedIndex, name, status: fileStatus, cover: lookupCover })),
      layouts: list(fileLayout),
      token: optional(blockToken),
    }),
  ),
  /** Returns an inode's status, after checking the `access` permission bits if given. */
  getStatus: method(
    "getStatus",
    struct({
      inode,
      consistency,
      caller: optionalCaller,
      access: appended(unsigned()),
      holder,
    }),
    struct({ appliedIndex, status: fileStatus }),
  ),
  /** Returns whether an inode is `directory`, or has a name below it. False if it was removed. */
  isWithin: method(
    "isWithin",
    struct({ inode, directory: inode, consistency, caller: optionalCaller, holder }),
    struct({ isWithin: boolean }),
  ),
  /** Reads an extended attribute. `NoData` if it is missing or hidden from the caller. */
  getXattr: method(
    "getXattr",
    struct({ inode, name, consistency, caller: optionalCaller, holder }),
    struct({ appliedIndex, value: bytes }),
  ),
  /** Lists the extended attributes visible to the caller, in byte order. */
  listXattrs: method(
    "listXattrs",
    struct({ inode, consistency, caller: optionalCaller, holder }),
    struct({ appliedIndex, names: list(name) }),
  ),
  /**
   * Returns a lock that conflicts with `lock`, if any. Also reports whether `lock` has been
   * granted, and whether the blocked request with id `wait` is still queued.
   */
  testLock: method(
    "testLock",
    struct({ inode, lock: fileLock, wait: optional(unsigned<Position>()) }),
    struct({
      appliedIndex,
      status: fileStatus,
      obstacle: optional(fileLock),
      isHeld: boolean,
      isWaiting: boolean,
      /** A session has the file's lock delegation, so `obstacle` and `isHeld` may be outdated. */
      isDelegated: boolean,
    }),
  ),
  /** Returns a session's held locks and queued lock requests on a file. */
  sessionLocks: method(
    "sessionLocks",
    struct({ inode, session }),
    struct({ appliedIndex, held: list(fileLock), waits: list(unsigned<Position>()) }),
  ),
  /** Lists a directory in byte order, starting after `after`. A page has at most 500 names. */
  list: method(
    "list",
    struct({
      directory: inode,
      after: optional(name),
      limit: unsigned(),
      consistency,
      caller: optionalCaller,
      /** Do not fetch attributes that would cost a UFS request for each name. */
      namesOnly: appended(boolean),
      /** Also return `layouts` and `token`. */
      withLayouts: appended(boolean),
      holder,
      /**
       * Requests a lease on the directory for the session in `holder`. Only the leader can grant
       * it, but any master can renew it.
       */
      lease: appended(leaseMode),
      /** An extended attribute to return with each entry, if it is readable and at most 1 KiB. */
      xattr: appended(name),
      /** As in `resolve`. */
      asObject: appended(boolean),
      /**
       * Marks the first page of a listing even though `after` is set. The directory is then synced
       * with the UFS if a sync is due.
       */
      isFirstPage: appended(boolean),
      /** Return no entries, with `more` set, rather than list the directory in the UFS. */
      ifCached: appended(boolean),
      /** The id of a lease that `holder` still has. It is renewed without a log entry. */
      renews: appended(unsigned<Position>()),
    }),
    struct({
      appliedIndex,
      entries: list(struct({ name, status: fileStatus, xattr: appended(bytes) })),
      more: boolean,
      /**
       * The data locations of the listed files that the caller may read, limited to their first
       * extents. The client calls `layout` for any file or range that is not included.
       */
      layouts: appended(list(fileLayout)),
      /** A block token that authorizes reading all the data in `layouts` from the workers. */
      token: appended(blockToken),
      /** The requested lease, if it was granted. It covers this page and `status`. */
      lease: appended(leaseGrant),
      /** The directory's own status. */
      status: appended(fileStatus),
      freshForMs,
    }),
  ),
  /**
   * Returns the locations of a file's bytes [offset, offset + length), up to `max` extents.
   *
   * If every worker with the data is lost, the call waits for the file to be recomputed or fails
   * with `Lost`. If it is still waiting after `attemptTimeoutMs`, the response sets `waitsFor`; the
   * client must then ignore the layout and call again.
   *
   * A non-empty range needs read permission, except for an owner who already `opened` the file. If
   * a worker no longer found the expected object version in the UFS, the client passes that
   * fingerprint as `changed`, and the master checks the file against the UFS again.
   */
  layout: method(
    "layout",
    struct({
      inode,
      offset: unsigned(),
      length: unsigned(),
      consistency,
      caller: optionalCaller,
      opened: appended(boolean),
      changed: appended(text),
      /** Describes this version if it is the one before an unfinished overwrite. */
      version: appended(unsigned()),
      /** Without a `caller`, describes `version` even if the permissions have changed since. */
      isForWorker: appended(boolean),
      max: appended(unsigned()),
      /** Permission bits to check, as in `getStatus`. Saves a round trip when opening a file. */
      access: appended(unsigned()),
      /**
       * How long to wait for lost data to be recovered before responding with `waitsFor`. By
       * default, the call waits until its deadline.
       */
      attemptTimeoutMs: appended(unsigned()),
      holder,
      /** Asks the workers where the data in the UFS is cached. Too slow for the read path. */
      verified: appended(boolean),
    }),
    struct({ appliedIndex, layout: fileLayout, waitsFor: appended(text) }),
  ),
  /**
   * Renews a block token that was issued to this client, even if it has expired. A write token is
   * renewed only while its write lease still exists. A read token comes with a key, with which the
   * client can extend all read tokens with the same owner.
   */
  renewBlockToken: method("renewBlockToken", struct({ token: blockToken }), tokenRenewal),
  /** Tells a worker whether a block file's write lease exists, and how much of it is committed. */
  writeState: method(
    "writeState",
    blockFileId,
    struct({ isLeased: boolean, committedBytes: unsigned() }),
  ),
  /**
   * Issues a token that lets a client send workers the data of files that it has not created yet,
   * using inode ids that it has reserved.
   */
  reservationToken: method(
    "reservationToken",
    struct({ writeId }),
    struct({ token: optional(blockToken) }),
  ),
  /**
   * Returns whether all these block files have inode ids that are reserved for files not yet
   * created. Workers use it to validate writes that arrive before their file exists.
   */
  areReserved: method(
    "areReserved",
    struct({ blockFiles: list(blockFileId) }),
    struct({ areReserved: boolean }),
  ),
  /** Returns whether a name is free, checking the UFS as a `create` with `keepsContent` would. */
  checkName: method(
    "checkName",
    struct({ parent: inode, name, caller: optionalCaller }),
    struct({ isFree: boolean }),
  ),
  /** Returns an inode's path. For a file with several hard links, returns the primary one. */
  pathOf: method("pathOf", struct({ inode, caller: optionalCaller }), struct({ path: name })),
};
