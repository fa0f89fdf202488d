/**
 * Who is at the other end. Both sides of every connection say which version they speak, which cluster, which name and
 * which data they are, and a connection that does not fit is refused with a reason, before anything else is said.
 *
 * Invariants
 * 1. Who is of the same cluster is heard, even if this node's configuration does not name it: that configuration may be
 *    an old one, and the caller its leader (section 4.1 of the dissertation).
 * 2. A caller is called removed only when a configuration that is committed here, and newer than the one that it knows
 *    itself a member of, leaves it out. Ids are never used again, so that is final.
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
} from "../../lib/codec/schema.ts";
import type { Place } from "../member-change.ts";
import type { NodeId } from "../types.ts";
import { formatVersion } from "../../lib/codec/format-version.ts";

/** A node's way into its cluster: no data yet; members agreed on and written; taking part. */
export type Stage = "empty" | "forming" | "member";

/** What a node is, by its configuration and its journal. */
export interface Identity {
  readonly name: string;
  readonly clusterName: string;
  readonly stage: Stage;
  /** All undefined while `stage` is "empty". */
  readonly nodeId: NodeId | undefined;
  readonly clusterId: string | undefined;
  readonly members: readonly Binding[] | undefined;
}

/** A configured name and the data that it is bound to. */
export interface Binding {
  readonly name: string;
  readonly nodeId: NodeId;
}

/** What a node knows of the members when it judges a caller. */
export interface Roster {
  /** Data that a name is bound to. */
  boundTo(name: string): NodeId | undefined;
  /** True when a committed configuration newer than `knownAt` leaves the node out (invariant 2). */
  wasRemoved(nodeId: NodeId, knownAt: number | undefined): boolean;
  /** Index of the newest committed configuration that has this node itself; undefined when it knows of none. */
  readonly knownAt: number | undefined;
}

/** First frame, by the one who connects. */
export const hello = struct({
  /** The caller's `formatVersion`. It stays the first field in every version. */
  version: unsigned(),
  /** `address`: only to see who is here. */
  purpose: word("messages", "snapshot", "bootstrap", "admission", "address"),
  clusterName: text,
  clusterId: optional(text),
  nodeId: optional(text),
  name: text,
  /** Whom it believes to have reached. */
  to: text,
  /** See `Roster.knownAt`. */
  knownAt: optional(unsigned()),
  /** Where the caller listens, by its own configuration file. */
  place: optional(struct({ host: text, raftPort: unsigned(), rpcPort: unsigned() })),
});
export type Hello = Infer<typeof hello>;

/** Second frame, by the other. */
export const helloReply = union({
  accepted: {
    stage: word("empty", "forming", "member"),
    clusterId: optional(text),
    nodeId: optional(text),
    /** The data that the caller's name is bound to here. */
    boundTo: optional(text),
  },
  /** `permanent`: waiting will not help, a person has to look. `removed`: the caller is no member any more. */
  refused: {
    reason: text,
    permanent: boolean,
    removed: optional(boolean),
    /** The data of the one that refuses, if it has any. */
    nodeId: optional(text),
  },
});
export type HelloReply = Infer<typeof helloReply>;
export type Refused = Extract<HelloReply, { kind: "refused" }>;
export type Accepted = Extract<HelloReply, { kind: "accepted" }>;

/** What is agreed on when a cluster begins, and what an empty master is told when it is admitted to one. */
export const bootstrap = struct({
  clusterId: text,
  members: list(struct({ name: text, nodeId: text })),
  /** Admission: the end of the leader's log. */
  lastIndex: optional(unsigned()),
});
export type Bootstrap = Infer<typeof bootstrap>;

/** The answer of an admitted master: the id of its data, and whether that was a member's already. */
export const admitted = struct({ nodeId: text, wasMember: optional(boolean) });

/** What a node says first. */
export function helloOf(
  self: Identity,
  purpose: Hello["purpose"],
  to: string,
  rest: { knownAt: number | undefined; place?: Place | undefined },
): Hello {
  const { clusterName, clusterId, nodeId, name } = self;
  const version = formatVersion;
  const { knownAt, place } = rest;
  return { version, purpose, clusterName, clusterId, nodeId, name, to, knownAt, place };
}

const helloVersion = struct({ version: unsigned() });

/** Returns the refusal of an encoded `hello` of another version, whose other fields may differ. */
export function versionRefusal(encoded: Uint8Array): Refused | undefined {
  const { version } = decode(helloVersion, encoded, "hello");
  if (version === formatVersion) return undefined;
  const reason = `it has format version ${version}, wanted ${formatVersion}: run the same build of Weir on all masters`;
  return { kind: "refused", reason, permanent: true, removed: undefined, nodeId: undefined };
}

/** The answer to a caller, given who we are, whom the configuration file names, and the members that we know. */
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
    return refuse(`it belongs to cluster "${caller.clusterName}", wanted "${self.clusterName}"`);
  }
  if (caller.to !== self.name) {
    // Waiting helps where a member has moved and the caller has yet to learn it.
    return refuse(`it wanted "${caller.to}", but here is "${self.name}"`, false);
  }
  if (
    caller.nodeId !== undefined &&
    caller.nodeId === self.nodeId &&
    caller.purpose !== "address"
  ) {
    return refuse(`its data is a copy of that of "${self.name}": no two masters may share it`);
  }
  if (
    caller.clusterId !== undefined &&
    self.clusterId !== undefined &&
    caller.clusterId !== self.clusterId
  ) {
    return refuse(
      `its data is of cluster ${caller.clusterId}, wanted ${self.clusterId}; ` +
        "to have it join this one, remove its data directory and add it",
    );
  }
  const accept = (): HelloReply => {
    const { stage, clusterId, nodeId } = self;
    const boundTo = roster.boundTo(caller.name);
    return { kind: "accepted", stage, clusterId, nodeId, boundTo };
  };
  switch (caller.purpose) {
    case "address":
      return accept();
    case "admission":
      return caller.clusterId === undefined ? refuse("it has no cluster to admit to") : accept();
    case "bootstrap":
      if (caller.name === self.name) return refuse(`"${self.name}" is the name of another master`);
      // A master that is to be added later may come before the others have begun.
      if (self.stage !== "member" && !names.includes(caller.name)) {
        return refuse(`"${caller.name}" is no other master of the configuration`, false);
      }
      return accept();
    case "messages":
    case "snapshot":
      if (self.stage !== "member") return refuse("the cluster is not formed yet", false);
      if (caller.clusterId === undefined || caller.nodeId === undefined) {
        return refuse("it has no data");
      }
      if (roster.wasRemoved(caller.nodeId, caller.knownAt)) {
        return refuse(`node ${caller.nodeId} was removed from the cluster`, true, true);
      }
      return accept();
  }
}
