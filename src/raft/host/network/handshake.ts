/**
 * The handshake between masters. It checks the supported formats, cluster, name and node id, and
 * rejects a mismatch with a reason before any other traffic.
 *
 * Invariants
 * 1. A node of the same cluster is accepted even if the local member list omits it. That list may
 *    be stale and the caller may be the leader (Ongaro's Raft dissertation, section 4.1).
 * 2. The caller sends the log index at which it last knew itself to be a member (`knownAt`). It
 *    counts as removed only if a later committed member list omits it. Node ids are never reused,
 *    so removal is final.
 */
import {
  boolean,
  decode,
  type Infer,
  list,
  optional,
  struct,
  text,
  union,
  unsigned,
  word,
} from "../../../lib/codec/schema.ts";
import type { NodeId } from "../../types.ts";
import {
  type Build,
  build,
  incompatibility,
  rangeText,
} from "../../../lib/codec/format-version.ts";
import { earlyBuild, mismatchBetween } from "../../../lib/codec/version-mismatch.ts";
import { thisBuild } from "../../../lib/package.ts";
import { WeirError } from "../../../lib/errors.ts";

/**
 * How far a master is in joining its cluster: it has no data yet (`empty`), has written the member
 * list to its journal (`forming`), or takes part in Raft (`member`).
 */
export type Stage = "empty" | "forming" | "member";

/** A node's identity, from its configuration file and journal. */
export interface Identity {
  readonly name: string;
  readonly clusterName: string;
  readonly stage: Stage;
  /** This field and the next two are undefined while `stage` is "empty". */
  readonly nodeId: NodeId | undefined;
  readonly clusterId: string | undefined;
  readonly members: readonly Binding[] | undefined;
}

/** Associates a master's name with its node id. */
export interface Binding {
  readonly name: string;
  readonly nodeId: NodeId;
}

/** The membership information used to accept or reject a caller. */
export interface Roster {
  /** Returns the node id bound to a name. */
  boundTo(name: string): NodeId | undefined;
  /**
   * Returns whether a node has been removed from the cluster. `knownAt` is the last log index at
   * which the node knew itself to be a member. Only a later member list can show a removal, because
   * an earlier one may date from before the node was added.
   */
  wasRemoved(nodeId: NodeId, knownAt: number | undefined): boolean;
  /** Index of the latest committed configuration that includes this node, if any. */
  readonly knownAt: number | undefined;
}

/** The start of `hello`, which stays the same in every format. */
const introduction = {
  build,
  /** As far as the caller has applied the log. */
  clusterVersion: optional(unsigned()),
  name: text,
};

/** The first frame, sent by the connecting node. */
export const hello = struct({
  ...introduction,
  /**
   * Why the caller is connecting. With `address`, it only wants to learn which node is listening.
   */
  purpose: word("messages", "snapshot", "bootstrap", "admission", "address"),
  clusterName: text,
  clusterId: optional(text),
  nodeId: optional(text),
  /** The name of the master that the caller expects to reach. */
  to: text,
  /**
   * Log index of the latest committed configuration that includes the caller, as far as it knows.
   * The responder uses it to detect that the caller has since been removed.
   */
  knownAt: optional(unsigned()),
  /** The caller's address according to its own configuration file. */
  place: optional(struct({ host: text, raftPort: unsigned(), rpcPort: unsigned() })),
});
export type Hello = Infer<typeof hello>;

/** The response to `hello`. */
export const helloReply = union({
  accepted: {
    build,
    stage: word("empty", "forming", "member"),
    clusterId: optional(text),
    nodeId: optional(text),
    /** The node id that the responder associates with the caller's name. */
    boundTo: optional(text),
  },
  /**
   * The connection is rejected. `permanent` means that retrying is useless until an operator
   * intervenes. `removed` means that the caller is no longer a member.
   */
  refused: {
    reason: text,
    permanent: boolean,
    removed: optional(boolean),
    /** The responder's node id, if it has one. */
    nodeId: optional(text),
  },
});
export type HelloReply = Infer<typeof helloReply>;
export type Refused = Extract<HelloReply, { kind: "refused" }>;
export type Accepted = Extract<HelloReply, { kind: "accepted" }>;

/** The cluster id and member list, sent when a cluster is first formed or a master is added. */
export const bootstrap = struct({
  clusterId: text,
  members: list(struct({ name: text, nodeId: text })),
  /** The leader's last log index. Set only when adding a master to an existing cluster. */
  lastIndex: optional(unsigned()),
});
export type Bootstrap = Infer<typeof bootstrap>;

/**
 * The response of a master that is being added: its node id, and whether it was a member before.
 */
export const admitted = struct({ nodeId: text, wasMember: optional(boolean) });

/** Builds this node's `hello`. */
export function helloOf(
  self: Identity,
  purpose: Hello["purpose"],
  to: string,
  known: Pick<Hello, "knownAt"> & Partial<Pick<Hello, "place" | "clusterVersion">>,
): Hello {
  const { clusterName, clusterId, nodeId, name } = self;
  const { knownAt, place, clusterVersion } = known;
  const caller = { build: thisBuild, clusterVersion, name };
  return { ...caller, purpose, clusterName, clusterId, nodeId, to, knownAt, place };
}

const helloStart = struct(introduction);
const helloStartOfFormat15 = struct({
  format: unsigned(),
  purpose: text,
  clusterName: text,
  clusterId: optional(text),
  nodeId: optional(text),
  name: text,
});

function introductionIn(encoded: Uint8Array): Infer<typeof helloStart> {
  try {
    const { format, name } = decode(helloStartOfFormat15, encoded, "hello");
    if (format === 15) return { build: earlyBuild(15), clusterVersion: undefined, name };
  } catch {
    // Every later format starts with a build instead of a number.
  }
  return decode(helloStart, encoded, "hello");
}

function sideOf(name: string, own: Build) {
  return { name: `"${name}"`, kind: "master", build: own } as const;
}

/**
 * Returns a peer's reason for refusing this master. A master of format 16 advises a rolling upgrade,
 * which its format does not have, so its reason is replaced. That build's texts never change.
 */
export function reasonOf({ reason }: Refused, names: { own: string; peer: string }): string {
  if (!/(supports cluster|the cluster is at) version 16\b/.test(reason)) return reason;
  const own = sideOf(names.own, thisBuild);
  return mismatchBetween(own, sideOf(names.peer, earlyBuild(16)), undefined)!;
}

/**
 * Refuses a caller that cannot work with this master. Decodes only the start of its `hello`, as the
 * rest may differ. `ownVersion` is the cluster version as far as this master has applied the log.
 */
export function versionRefusal(
  encoded: Uint8Array,
  self: Identity,
  ownVersion: number | undefined,
): { readonly name: string; readonly reply: Refused } | undefined {
  const { build: theirs, clusterVersion: theirVersion, name } = introductionIn(encoded);
  const refuse = (reason: string, permanent: boolean) => ({
    name,
    reply: { kind: "refused" as const, reason, permanent, removed: undefined, nodeId: self.nodeId },
  });
  const [caller, own] = [sideOf(name, theirs), sideOf(self.name, thisBuild)];
  const version = Math.max(ownVersion ?? 0, theirVersion ?? 0) || undefined;
  if (version !== undefined && incompatibility(theirs, "master", version) === undefined) {
    const ownProblem = mismatchBetween(own, caller, version);
    // The caller is right, so it must not give up and exit.
    return ownProblem === undefined ? undefined : refuse(ownProblem, false);
  }
  const callerProblem = mismatchBetween(caller, own, version);
  if (callerProblem !== undefined) return refuse(callerProblem, true);
  // A new cluster starts at its first leader's newest format.
  if (theirs.newestFormat === thisBuild.newestFormat) return undefined;
  const supported = rangeText("format version", theirs.oldestFormat, theirs.newestFormat);
  const reason = `it runs release ${theirs.release} with ${supported}, and "${self.name}" runs ${thisBuild.release}. Hint: form a new cluster with one release`;
  return refuse(reason, false);
}

/** Accepts or rejects a `hello`, given this node's identity and the known members. */
export function answerHello(
  self: Identity,
  knowledge: { names: readonly string[]; roster: Roster },
  caller: Hello,
): HelloReply {
  const { names, roster } = knowledge;
  const refuse = (reason: string, permanent = true, removed = false): HelloReply => ({
    kind: "refused",
    reason,
    permanent,
    removed: removed || undefined,
    nodeId: self.nodeId,
  });
  if (caller.clusterName !== self.clusterName) {
    return refuse(`it belongs to cluster "${caller.clusterName}", expected "${self.clusterName}"`);
  }
  if (caller.to !== self.name) {
    // Let the caller retry. The master that it wants may have moved to an address that the caller
    // has yet to learn.
    return refuse(`it expected "${caller.to}", but reached "${self.name}"`, false);
  }
  if (
    caller.nodeId !== undefined &&
    caller.nodeId === self.nodeId &&
    caller.purpose !== "address"
  ) {
    return refuse(`its data directory is a copy from "${self.name}"; each master needs its own`);
  }
  if (
    caller.clusterId !== undefined &&
    self.clusterId !== undefined &&
    caller.clusterId !== self.clusterId
  ) {
    return refuse(
      `its data belongs to cluster ${caller.clusterId}, expected ${self.clusterId}; ` +
        "to join this cluster, remove its data directory and add it as a new member",
    );
  }
  const accept = (): HelloReply => {
    const { stage, clusterId, nodeId } = self;
    const boundTo = roster.boundTo(caller.name);
    return { kind: "accepted", build: thisBuild, stage, clusterId, nodeId, boundTo };
  };
  switch (caller.purpose) {
    case "address":
      return accept();
    case "admission":
      return caller.clusterId === undefined ? refuse("it sent no cluster id") : accept();
    case "bootstrap":
      if (caller.name === self.name) return refuse(`"${self.name}" is the name of another master`);
      // Let an unlisted caller retry. It may be a master that will be added once bootstrap has
      // finished.
      if (self.stage !== "member" && !names.includes(caller.name)) {
        return refuse(`"${caller.name}" is not listed in the configuration`, false);
      }
      return accept();
    case "messages":
    case "snapshot":
      if (self.stage !== "member") return refuse("the cluster is not formed yet", false);
      if (caller.clusterId === undefined || caller.nodeId === undefined) {
        return refuse("it has not joined a cluster: it sent no cluster id or no node id");
      }
      if (roster.wasRemoved(caller.nodeId, caller.knownAt)) {
        return refuse(`node ${caller.nodeId} was removed from the cluster`, true, true);
      }
      return accept();
  }
}

/** A peer's rejection of the handshake. If `permanent`, retrying will not help. */
export class Refusal extends WeirError {
  readonly permanent: boolean;
  /** Whether the peer knows that this node was removed from the cluster. */
  readonly removed: boolean;
  /** Whether the peer has Raft state. False for a master with an empty data directory. */
  readonly hasData: boolean;

  constructor(peer: string, refused: Refused) {
    super("NotPermitted", `Cannot connect to "${peer}": it refused this master: ${refused.reason}`);
    this.permanent = refused.permanent;
    this.removed = refused.removed ?? false;
    this.hasData = refused.nodeId !== undefined;
  }
}
