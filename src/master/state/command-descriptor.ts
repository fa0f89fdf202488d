/**
 * Describes a command to the parts of a master that treat all commands alike. The columns of a
 * descriptor are required, so a command cannot miss a check by omission (command-table.ts).
 */
import type { InodeId, SessionId } from "../../lib/ids.ts";
import type { Failure } from "../../rpc/protocol/command-result.ts";
import type { Timestamp } from "../../rpc/protocol/namespace.ts";
import type { Roles } from "./access/roles.ts";
import type { PointReader } from "../metastore/types.ts";
import type { Context } from "./context/context.ts";
import type { Link } from "./core/model.ts";
import type { Claim } from "./directory-leases/claims.ts";
import type { RangePlan } from "./ranges.ts";
import type { Target } from "./core/targets.ts";
import type { RightsPatch } from "../../rpc/inode-rules/rights.ts";

export interface AttributeChange extends RightsPatch {
  readonly inode: InodeId;
  readonly mtime?: Timestamp | undefined;
  readonly touch?: boolean | undefined;
  readonly isAcl?: boolean;
}

/** The checks for changes made outside Weir that a command can ask for (write-checks.ts). */
export interface UfsChecks {
  name(link: Link): void;
  /** Like `name`, for a change that keeps the bytes which the UFS has there. It waits out a slow UFS. */
  content(link: Link): void;
  /** Like `name`, unless Weir has compared the name with the UFS within the sync interval. */
  expiredName(link: Link): void;
  file(inode: InodeId): void;
  directory(inode: InodeId | undefined): void;
  /** Like `content` for the name of a file, unless that has just been checked when it was opened. */
  append(inode: InodeId): void;
}

/** The checks of targets, and the request's row budget. */
export type Check = "visibility" | "leases" | "reservations" | "budget";

/** The properties that only some commands have. `C` is the command, and `R` its result. */
export interface Traits<C, R> {
  readonly skips?: readonly Check[];
  /** The file whose extents it uses. A second such command would load all of the file's extents. */
  readonly content?: (command: C, reader: PointReader) => InodeId | undefined;
  /** Reports extents that it adds without a scan. A later command in the entry may scan them. */
  readonly addsExtents?: (plan: RangePlan, command: C) => void;
  readonly attributes?: (command: C) => AttributeChange;
  /** Asks for checks against the UFS before it is proposed. `attributes` implies its own. */
  readonly revalidates?: (check: UfsChecks, command: C, reader: PointReader) => void;
  /** The directories that it has affected without writing their rows. */
  readonly claims?: (reader: PointReader, command: C, result: R) => readonly Claim[];
  /** Whether it may have made `allowsLocalCreates` false for some directory. */
  readonly affectsCreates?: (command: C, result: R) => boolean;
  /** Grants or recalls directory leases after it has succeeded. */
  readonly updatesLeases?: (context: Context, command: C, result: R) => void;
}

/** Throws a `Refusal` to fail without effect, or returns a `Failure` to keep what it changed. */
type Handler<C, R> = (context: Context, command: C) => R | Failure;
type Scan<C> = (plan: RangePlan, command: C, session: SessionId) => void;

export interface Descriptor<C, R> extends Traits<C, R> {
  readonly apply: Handler<C, R>;
  /** Who may send it. If that is only `admins`, it also requires the superuser. */
  readonly roles: Roles | ((command: C) => Roles) | "leader";
  readonly targets: (command: C) => readonly Target[];
  /** Whether it fails if it makes a tree exceed its quota. */
  readonly isLimited: boolean;
  /** Plans the key ranges that `apply` scans. */
  readonly scan: Scan<C> | undefined;
}

type HasInode<T> = T extends InodeId
  ? true
  : T extends readonly (infer Element)[]
    ? HasInode<Element>
    : T extends number | string | boolean | undefined | Uint8Array
      ? never
      : HasInode<T[keyof T]>;

/**
 * @param targets `noInodes` compiles only if no field of the command is an inode id. With
 *   `selfChecked` it has such fields, but its handler makes all checks that they need.
 */
export function describe<C, R>(
  apply: NoInfer<Handler<C, R>>,
  roles: NoInfer<Descriptor<C, R>["roles"]>,
  targets: NoInfer<
    Descriptor<C, R>["targets"] | (true extends HasInode<C> ? "selfChecked" : "noInodes")
  >,
  quota: "quota" | "noQuota",
  scan: NoInfer<Scan<C>> | "noScan",
  traits?: NoInfer<Traits<C, R>>,
): Descriptor<C, R> {
  return {
    apply,
    roles,
    targets: typeof targets === "function" ? targets : () => [],
    isLimited: quota === "quota",
    scan: scan === "noScan" ? undefined : scan,
    ...traits,
  };
}
