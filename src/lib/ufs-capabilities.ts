/**
 * The table of what each UFS backend can do. Code outside `ufs/` asks it for the property that a
 * branch depends on, and never tests a URI's scheme (scripts/check-schemes.sh). A new scheme in
 * ufs-uri.ts does not compile until it has a value in every row. Pure.
 *
 * Invariant: the state machine reads the table, so its values are part of the format. Masters that
 * disagreed on one would apply the same log differently. test/compat pins them.
 *
 * A union raises three different questions, and each has a function below:
 * - `capabilitiesOf`: how the union itself behaves. It merges its layers into one file system, and
 *   passes none of their shortcuts on, so it has a column of its own.
 * - `writeCapabilitiesOf`: how the layer behaves that receives its changes.
 * - `layerCapabilitiesOf`: how the layer behaves that has a given object; `anyLayer` asks them all.
 */
import type { UfsScheme } from "./ufs-uri.ts";

/** A column of the table. A scheme with TLS shares the column of the one without. */
type Backend = Exclude<UfsScheme, "https" | "swebhdfs"> | "union";
type Row<Value> = Readonly<Record<Backend, Value>>;

/** Stricter limits include the others; see `propertyFault`. */
export type PropertyLimits = "none" | "s3" | "azure";

const yes: boolean = true;
const no: boolean = false;

const table = {
  /** Weir can change it. Otherwise it must be mounted read-only. */
  isWritable: { file: yes, s3: yes, gs: yes, az: yes, http: no, webhdfs: yes, hf: no, union: yes },
  /** It is accepted as `master.rootUri`. */
  mayBeRoot: { file: yes, s3: yes, gs: yes, az: yes, http: no, webhdfs: no, hf: no, union: no },
  /**
   * Its URI names a directory on the workers' hosts. That directory can be missing, be a symbolic
   * link, lie on a disk that is not mounted, or run out of space.
   */
  isHostDirectory: { file: yes, s3: no, gs: no, az: no, http: no, webhdfs: no, hf: no, union: no },
  /**
   * Workers reach it with system calls, not with requests to a server. A call has little latency,
   * but blocks a thread, and a failure is not an outage that is worth waiting out.
   */
  usesSystemCalls: { file: yes, s3: no, gs: no, az: no, http: no, webhdfs: no, hf: no, union: no },

  /**
   * A directory exists by itself, and a file needs its parents. Otherwise a directory is a prefix
   * of keys, and vanishes with the last of them unless it has a marker object. Its rights are then
   * in the marker, and take a request of their own. A file and a prefix can have the same name.
   */
  hasDirectories: {
    file: yes,
    s3: no,
    gs: no,
    az: no,
    http: yes,
    webhdfs: yes,
    hf: yes,
    union: yes,
  },
  /**
   * A listing is a range of the sorted keys. One request returns a page of one directory or of a
   * whole tree, but without modes and owners, which take a lookup for each entry.
   */
  listsKeys: { file: no, s3: yes, gs: yes, az: yes, http: no, webhdfs: no, hf: no, union: no },
  /** With `listsKeys`: a listing can start at any name, without fetching the earlier ones too. */
  listsFromName: { file: no, s3: yes, gs: yes, az: no, http: no, webhdfs: no, hf: no, union: no },
  /**
   * A lookup may also fetch the start of a file, so it goes to the worker that will cache the file.
   * The backend decides for each lookup, and Google Cloud Storage always declines.
   */
  mayReadInLookup: {
    file: no,
    s3: yes,
    gs: yes,
    az: yes,
    http: no,
    webhdfs: no,
    hf: no,
    union: no,
  },
  /** Neither a listing nor a download shows a file's attributes, so a read does not load them. */
  readOmitsRights: { file: no, s3: no, gs: yes, az: no, http: no, webhdfs: no, hf: no, union: no },
  /** It can keep old versions of a file, and read one by its id. */
  hasVersions: { file: no, s3: yes, gs: no, az: no, http: no, webhdfs: no, hf: no, union: no },
  /**
   * It is a repository, all of whose files change together. It can be mounted only as a data set, whose
   * generations are commits (`listCommit`). A fingerprint is a digest of the content (commit-files.ts).
   */
  hasCommits: { file: no, s3: no, gs: no, az: no, http: no, webhdfs: no, hf: yes, union: no },
  /** It can report outside changes as S3 event notifications. */
  hasNotifications: { file: no, s3: yes, gs: no, az: no, http: no, webhdfs: no, hf: no, union: no },

  /**
   * A rename or an attribute change copies the object. It costs as much as a small upload, needs
   * the permission to read, and may give the object a new fingerprint (`previousFingerprints`).
   */
  changesByCopy: { file: no, s3: yes, gs: yes, az: yes, http: no, webhdfs: no, hf: no, union: no },
  /**
   * A fingerprint includes the file's inode number and ctime. Every rename, attribute change and
   * upload therefore gives a new one, even if the bytes are the same.
   */
  hasCtimeFingerprint: {
    file: yes,
    s3: no,
    gs: no,
    az: no,
    http: no,
    webhdfs: no,
    hf: no,
    union: no,
  },
  /** A write with `expected` checks all that write-back would check before it; see `mayActFirst`. */
  hasConditionalPut: {
    file: no,
    s3: yes,
    gs: yes,
    az: yes,
    http: no,
    webhdfs: no,
    hf: no,
    union: no,
  },
  /** One request deletes many files or empty directories, and costs the same for any number. */
  deletesInBatches: {
    file: no,
    s3: yes,
    gs: yes,
    az: yes,
    http: no,
    webhdfs: no,
    hf: no,
    union: no,
  },
  /** An interrupted upload stays in it, and is billed, until it is aborted (`uploadsDirectory`). */
  keepsUploads: { file: no, s3: yes, gs: no, az: no, http: no, webhdfs: no, hf: no, union: no },
  /** A deleted file always moves to a hidden path, where clients that have it open can read it. */
  retainsDeleted: { file: yes, s3: no, gs: no, az: no, http: no, webhdfs: no, hf: no, union: no },
  /** Names, link targets, objects and single uploads have the limits of s3-limits.ts. */
  hasS3Limits: { file: no, s3: yes, gs: yes, az: yes, http: no, webhdfs: no, hf: no, union: no },
  /** With `hasS3Limits`: an object can have `maxObjectBytes`, not just `maxPortableObjectBytes`. */
  hasHugeObjects: { file: no, s3: yes, gs: no, az: no, http: no, webhdfs: no, hf: no, union: no },

  /**
   * Who owns a file that a worker writes for a user.
   * - `metadata`: that user. Mode and owner are only metadata, which is stored as it is given,
   *   without ACLs. Another program's object has none, and gets the options `uid` and `gid`.
   * - `worker`: that user if the worker may `chown`, and else the worker's account. A worker that
   *   cannot set the group stores a narrower mode.
   * - `mountUser`: the account that the mount logs in with, unless that is the server's superuser.
   * - `none`: nothing is written.
   */
  ownership: row<"metadata" | "worker" | "mountUser" | "none">({
    file: "worker",
    s3: "metadata",
    gs: "metadata",
    az: "metadata",
    http: "none",
    webhdfs: "mountUser",
    hf: "none",
    union: "worker",
  }),
  /** Whose limits apply to the headers and tags of an object. With `none`, it has no ETag either. */
  propertyLimits: row<PropertyLimits>({
    file: "none",
    s3: "s3",
    gs: "s3",
    az: "azure",
    http: "none",
    webhdfs: "none",
    hf: "none",
    union: "none",
  }),
  /**
   * The mount options that keep a server from seeing the workers' own identity: any of
   * `credentials`, or `flag` with the value "true". Without `confined`, a redirect or an index
   * could lead to the cloud's metadata service, which has the workers' keys. With `isNeverSent`, it
   * needs no option.
   */
  identityOptions: row<{
    credentials: readonly string[];
    flag?: "anonymous" | "confined";
    isNeverSent?: true;
  }>({
    file: { credentials: [] },
    s3: { credentials: ["accessKey", "roleArn"], flag: "anonymous" },
    gs: { credentials: ["serviceAccountKey"], flag: "anonymous" },
    az: { credentials: ["accountKey", "sasToken"], flag: "anonymous" },
    http: { credentials: [], flag: "confined" },
    webhdfs: { credentials: ["user", "delegation"] },
    hf: { credentials: [], isNeverSent: true },
    union: { credentials: [] },
  }),
} satisfies Record<string, Row<unknown>>;

function row<Value>(values: Row<Value>): Row<Value> {
  return values;
}

export type UfsCapabilities = { readonly [Name in keyof typeof table]: (typeof table)[Name]["s3"] };

function columnOf(backend: Backend): UfsCapabilities {
  const cells = Object.entries(table).map(([name, values]) => [name, values[backend]]);
  return Object.fromEntries(cells) as UfsCapabilities;
}

const union = columnOf("union");

export const capabilitiesByScheme: ReadonlyMap<string, UfsCapabilities> = new Map([
  ...Object.keys(table.isWritable).map((each) => [each, columnOf(each as Backend)] as const),
  ["https", columnOf("http")],
  ["swebhdfs", columnOf("webhdfs")],
]);

interface Ufs {
  readonly uri: string;
}

interface UfsOrUnion extends Ufs {
  readonly layers?: readonly (Ufs & { readonly name: string })[] | undefined;
  readonly writeLayer?: string | undefined;
}

/**
 * Returns the capabilities of a mount, a layer or an open UFS. A mount that is gone, and a URI that
 * cannot be mounted, get those of a union, which promise no shortcut.
 */
export function capabilitiesOf(ufs: Ufs | undefined): UfsCapabilities {
  return capabilitiesByScheme.get(ufs?.uri.slice(0, ufs.uri.indexOf(":")) ?? "") ?? union;
}

/** Returns the capabilities of a union's write layer, or of any other mount itself. */
export function writeCapabilitiesOf(mount: UfsOrUnion | undefined): UfsCapabilities {
  return layerCapabilitiesOf(mount, mount?.writeLayer);
}

/** Returns the capabilities of a union's layer, or of any other mount itself. */
export function layerCapabilitiesOf(mount: UfsOrUnion | undefined, layer: string | undefined) {
  return capabilitiesOf(mount?.layers?.find(({ name }) => name === layer) ?? mount);
}

/** Returns whether some layer of a union, or any other mount itself, passes the test. */
export function anyLayer(mount: UfsOrUnion | undefined, test: (can: UfsCapabilities) => boolean) {
  return mount !== undefined && (mount.layers ?? [mount]).some((ufs) => test(capabilitiesOf(ufs)));
}
