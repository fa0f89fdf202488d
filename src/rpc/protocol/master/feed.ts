/**
 * The change feed: a client subscribes to one master, and tells it which topics to report on.
 *
 * A client adds a topic after the read that needs it, with that read's log index. The master
 * replays the later changes from its ring. The same replay continues a feed at another master. If
 * the ring no longer has them, the client drops its caches. An entry whose topic is refused is
 * cached only briefly, and such an open file is polled.
 */
import type { InodeId, Position, SessionId } from "../../../lib/ids.ts";
import {
  appended,
  type Infer,
  list,
  optional,
  pair,
  struct,
  union,
  unsigned,
} from "../../../lib/codec/schema.ts";
import { method, streamMethod } from "../../tcp/method.ts";
import { leaseRecall } from "../directory-leases.ts";
import { inodeId as inode } from "../ids.ts";
import { user } from "../users.ts";
import { appliedIndex } from "./fields.ts";

/** A subscription counts as lost if a confirmation takes this long. No cache is older than that. */
export const feedSilenceMs = 1000;

/** An id and a `TopicKind` in one number, which is cheap to store and to look up. */
export type Topic = number;
const kinds = ["inode", "directory", "session", "leaseRecalls"] as const;
export type TopicKind = (typeof kinds)[number];

/** Changes of an inode's attributes or content. */
export function inodeTopic(id: InodeId): Topic {
  return id * kinds.length;
}

/** Changes of a directory, of its entries, and of the files whose primary link is in it. */
export function directoryTopic(id: InodeId): Topic {
  return id * kinds.length + 1;
}

/** Recalls of a session's leases, and the ends of its lock waits. */
export function sessionTopic(id: SessionId): Topic {
  return id * kinds.length + 2;
}

/** Recalls of all sessions' directory leases. Only admins may watch this topic. */
export const leaseRecallsTopic: Topic = 3;

export function kindOfTopic(topic: Topic): TopicKind {
  return kinds[topic % kinds.length]!;
}

export function idOfTopic(topic: Topic): number {
  return Math.floor(topic / kinds.length);
}

/** Maximum number of topics that one call adds, and that it removes. */
export const maxTopicsPerCall = 4096;

const topic = unsigned();

const changeFields = {
  index: unsigned(),
  /** The inodes whose attributes, content or links changed in the log entries up to `index`. */
  inodes: list(inode),
  /** Inodes that another client is waiting to write. The writer must commit and release its lease. */
  recalled: appended(list(inode)),
  /** (directory, inode) for each directory entry that was added or removed. */
  links: appended(list(pair(inode, inode))),
  /** The queued lock requests that were granted or cancelled, identified by their log positions. */
  endedWaits: appended(list(unsigned<Position>())),
  /** Directory leases that must be given up. */
  leaseRecalls: appended(list(leaseRecall)),
  /** Topics that are no longer watched, because they have become hidden or are over a limit. */
  dropped: appended(list(topic)),
};
const change = struct(changeFields);
export type Change = Infer<typeof change>;

const feedItem = union({
  change: changeFields,
  /** Some changes were missed. Drop all caches; the stream resumes at `index`. */
  gap: { index: unsigned() },
});
export type FeedItem = Infer<typeof feedItem>;

const topicChanges = {
  /** Each new topic, with the log index after which the client needs its changes. */
  added: list(pair(topic, unsigned())),
  removed: list(topic),
};
export interface TopicChanges {
  readonly added: readonly (readonly [Topic, number])[];
  readonly removed: readonly Topic[];
}

const confirmation = struct({
  appliedIndex,
  /** Once the stream has reached this index, it has delivered every change up to `appliedIndex`. */
  feedIndex: unsigned(),
  /** The earlier changes of the added topics. Absent if the master no longer has them all. */
  missed: optional(list(change)),
  /** The added topics that are missing, hidden from the user, or over a limit. */
  refused: list(topic),
  /** The user of the connection's token, with the groups that the master checks now. */
  user: appended(user),
});
export type Confirmation = Infer<typeof confirmation>;

export const feedMethods = {
  /** Streams changes. A new subscription has no topics. Its `id` is unique on the connection. */
  subscribe: streamMethod("subscribe", struct({ id: unsigned() }), feedItem),
  /** Changes a subscription's topics, and confirms with a linearizable read that it is current. */
  confirmFeed: method("confirmFeed", struct({ id: unsigned(), ...topicChanges }), confirmation),
};
