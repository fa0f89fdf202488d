/**
 * An under file system: a store below a mount. Paths are latin1 strings (one character per byte) relative to the
 * mount's root, without a leading slash; "" is the root.
 *
 * All operations are idempotent, reject with a WeirError whose message names the store and the path, and never read a
 * whole object into memory.
 */
import type { WeirError } from "../lib/errors.ts";

export interface UfsTimestamp {
  readonly sec: number;
  readonly nsec: number;
}

export interface UfsStat {
  readonly kind:
    | "file"
    | "directory"
    | "symlink"
    | "fifo"
    | "socket"
    | "charDevice"
    | "blockDevice";
  readonly size: number;
  readonly mode: number;
  readonly uid: number;
  readonly gid: number;
  readonly mtime: UfsTimestamp;
  /**
   * What tells one content from another: the etag of an object; size and times of a local file. One that goes on behind
   * another one and a "-" is of the same content, and says more.
   */
  readonly fingerprint: string;
  /** Of a symbolic link, shown and never followed. */
  readonly target: string | undefined;
  /** Bytes of a sparse file that take no space. */
  readonly holes?: number | undefined;
  /** The file has other names in the UFS, which share its attributes. */
  readonly hasHardLinks?: true;
}

export interface UfsListEntry extends UfsStat {
  readonly name: string;
  /** Mode, owner and mtime are placeholders: only `stat` returns the real ones. */
  readonly attributesPending?: boolean | undefined;
}

/** What a file has besides content, mode, owner and mtime, in a form that another UFS can take. */
export interface PortableProperties {
  /** HTTP headers and tags of an object, by their names in the S3 API. */
  readonly headers?: Readonly<Record<string, string | undefined>> | undefined;
  readonly metadata?: Readonly<Record<string, string>> | undefined;
  readonly grants?: Readonly<Record<string, string | undefined>> | undefined;
  /** Extended attributes of a local file. */
  readonly xattrs?: ReadonlyMap<string, Buffer> | undefined;
}

/** Reports a condition that does not fail the operation. */
export type Warn = (message: string) => void;

export interface UfsPage {
  readonly entries: readonly UfsListEntry[];
  readonly last: boolean;
  /** Where the next page begins, if that is not behind the last entry. */
  readonly after?: string | undefined;
}

export interface ListOptions {
  /** Exclusive. */
  readonly after?: string | undefined;
  /** 0: only whether there is such a directory, which costs the same however large it is. */
  readonly limit: number;
  readonly signal?: AbortSignal | undefined;
  /** Called now and then by a store that goes through many names for a page: it is at work, and not silent. */
  readonly onProgress?: (() => void) | undefined;
}

export interface UfsAttributes {
  readonly mode?: number | undefined;
  readonly uid?: number | undefined;
  readonly gid?: number | undefined;
  readonly mtime?: UfsTimestamp | undefined;
}

/** Whether the work is still the caller's to do. */
export interface Going {
  readonly signal?: AbortSignal | undefined;
  /** Called right before each step that others see; throws when the step must not be taken any more. */
  readonly permit?: (() => void) | undefined;
  /** Called with the end of the work itself, where a call ends before that does. */
  readonly outlives?: ((ended: Promise<unknown>) => void) | undefined;
}

/** A precondition: the current fingerprint at a path, null for absence, undefined for none. */
export type Expected = string | null | undefined;

/** A change that rejects with `Conflict`, and leaves its target alone, unless that is as expected. */
export interface Conditional extends Going {
  readonly expected?: Expected;
}

/** What is to become of the bytes of a file that is removed or replaced. */
export interface Aside {
  /** An `unlinkedPath`, where they stay readable. */
  readonly path: string;
  /** False: only where that costs no more than removing them. */
  readonly must: boolean;
}

/** Selects one object that is not a directory, or a directory if it is empty. */
export type Removal =
  | {
      readonly of: "file";
      /** Only an object that has it is removed: another one was put there by somebody else. */
      readonly fingerprint?: string | undefined;
      readonly aside?: Aside | undefined;
    }
  | { readonly of: "emptyDirectory" };

/** A file that is to be removed together with others. */
export type FileToRemove = { readonly path: string } & Omit<
  Extract<Removal, { readonly of: "file" }>,
  "of"
>;

/** What became of it. */
export interface FileEnd {
  /** Whether it lies aside now. */
  readonly aside: boolean;
  /** It stays because it is not the version that was to be removed. */
  readonly isChanged?: true;
  /** Why it stays. */
  readonly error?: WeirError;
}

export interface Move {
  readonly of: "file" | "directory";
  /** Precondition on the target. For a directory, null means that no file in it is overwritten. */
  readonly expected?: Expected;
  /** Precondition on the source of a file. With null, only an earlier attempt is completed. */
  readonly source?: Expected;
  /** Properties of the replaced file, if that is in another layer of a union. */
  readonly replacedProperties?: PortableProperties | undefined;
  /** For the object that is replaced. */
  readonly aside?: Aside | undefined;
}

export interface ReadOptions {
  readonly offset: number;
  readonly length: number;
  /** Only an object that has it is read. */
  readonly fingerprint?: string | undefined;
  readonly signal?: AbortSignal | undefined;
}

export interface WriteOptions extends Conditional {
  /** What the source gives, in bytes. */
  readonly size: number;
  readonly attributes?: UfsAttributes | undefined;
  /** By default, those of the file that is replaced. */
  readonly properties?: PortableProperties | undefined;
  /**
   * If the object that is replaced has this fingerprint, it stays readable by it, hidden, until `forgetReplaced`: the write
   * may be repeated from a source that reads there. As far as the store can do that.
   */
  readonly keeps?: string | undefined;
  /** How many of the bytes are zeros because the file has holes there. Asked only where that decides something. */
  readonly holeBytes?: (() => Promise<number>) | undefined;
  /** Given what the write waits for that is not the store's: that it takes long says nothing of the store. */
  readonly aside?: (<T>(waiting: Promise<T>) => Promise<T>) | undefined;
}

export interface LinkOptions extends Conditional {
  readonly attributes?: UfsAttributes | undefined;
}

export interface UnderFileSystem {
  /** Shown to people, without credentials. */
  readonly uri: string;
  readonly readOnly: boolean;
  /**
   * Names directly below `path` in byte order. Where names are escaped (lib/escaped-names.ts), those may come in any page,
   * and `limit` counts what they stand for.
   */
  list(path: string, options: ListOptions): Promise<UfsPage>;
  stat(path: string): Promise<UfsStat | undefined>;
  /** Returns the properties of a file, for a `write` to another UFS; undefined if it is missing. */
  propertiesOf?(path: string): Promise<PortableProperties | undefined>;
  /**
   * Of a store where a move gives an object a fingerprint that has nothing of the one before: those that the object at `path` had,
   * if it has `fingerprint` now. The store's own reads, writes and removals go by them too.
   */
  formerOf?(path: string, fingerprint: string): Promise<readonly string[]>;
  /**
   * Bytes [offset, offset + length), in chunks of any size.
   * @throws WeirError `Stale` when the object no longer has `fingerprint`, `NotFound` when it is gone
   */
  read(path: string, options: ReadOptions): AsyncIterable<Uint8Array>;
  /** Writes the object whole, straight to its key, with parents; resolves with its fingerprint when it is durable. */
  write(path: string, source: AsyncIterable<Uint8Array>, options: WriteOptions): Promise<string>;
  /** Lets go of what a write at `path` kept, if it has the fingerprint. */
  forgetReplaced(path: string, fingerprint: string): Promise<void>;
  /** Missing is done. Resolves with whether the object lies aside now. */
  delete(path: string, what: Removal & Going): Promise<Omit<FileEnd, "error">>;
  /**
   * Removes files as `delete` does, with as few steps as the store has for many. Resolves with what became of each, in their order:
   * one that cannot go holds up none of the others. No path is twice among them.
   * @throws WeirError what says nothing of the files: the store does not answer, or the work is not the caller's any more
   */
  deleteFiles(files: readonly FileToRemove[], going: Going): Promise<readonly FileEnd[]>;
  /**
   * Moves an object, or a directory with all below; replaces an object at the target. A missing source with a present
   * target is done. Resolves with whether what was replaced lies aside now.
   */
  rename(from: string, to: string, how: Move & Going): Promise<{ readonly aside: boolean }>;
  mkdir(path: string, attributes?: UfsAttributes, going?: Going): Promise<void>;
  symlink(path: string, target: string, going?: LinkOptions): Promise<void>;
  /**
   * Resolves with the fingerprint that the object has now, where attributes are a part of it (mtime of a local file);
   * undefined where they are not.
   */
  setAttributes(
    path: string,
    attributes: UfsAttributes,
    going?: Conditional,
  ): Promise<string | undefined>;
  /**
   * Checks that a file can be created in the root, and leaves nothing behind. A read-only store
   * lacks this method or does nothing.
   * @throws WeirError as `write`
   */
  checkWritable?(): Promise<void>;
  close(): Promise<void>;
}
