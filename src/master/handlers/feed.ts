/** RPC handlers for the change feed. They decide which topics a client may watch. */
import { WeirError } from "../../lib/errors.ts";
import { Overloaded } from "../../lib/fair-queue.ts";
import { indexOfPosition, type InodeId, type SessionId } from "../../lib/ids.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import {
  idOfTopic,
  kindOfTopic,
  maxTopicsPerCall,
  type Topic,
} from "../../rpc/protocol/master/feed.ts";
import type { RpcServer } from "../../rpc/tcp/server.ts";
import { maxConnectionsPerUser } from "../../rpc/tcp/user-budgets.ts";
import { hasRole, ordinaryUserOf, type Principal } from "../../security/principal.ts";
import { isKnownOwner } from "./access/session-owners.ts";
import type { PointReader } from "../metastore/types.ts";
import type { Subscriber, Subscription } from "../reads/change-feed.ts";
import { FeedBudget } from "../reads/feed-budget.ts";
import { costOfRows } from "../auth/fair-calls.ts";
import { isHidden, mayTraverse } from "../state/access/visibility.ts";
import { inodeOf, sessionOf } from "../state/core/queries.ts";
import { type MasterParts, withReadBarrier } from "./context.ts";

/** New topics may use this part of a user's budget. The rest is kept for the user's streams. */
const newTopicShare = 0.5;

export function serveFeed(server: RpcServer, parts: MasterParts): void {
  const { feed, metastore } = parts;
  const subscriptions = new Map<string, Subscription>();
  /** Entries are never removed. The map stays small, since only admins can add users. */
  const users = new Map<number | undefined, { budget: FeedBudget; subscriptions: number }>();

  server.handleStream(masterApi.subscribe, ({ id }, { signal, principal, connection }) => {
    const key = `${connection.id} ${id}`;
    if (subscriptions.has(key))
      throw new WeirError("AlreadyExists", `Cannot start subscription ${id}: its id is in use`);
    // The call's signal is not aborted if its stream fails.
    return (async function* () {
      const uid = ordinaryUserOf(principal)?.uid;
      const user = users.get(uid) ?? { budget: new FeedBudget(parts.clock), subscriptions: 0 };
      users.set(uid, user);
      // A change wakes its subscribers in turn, so one user's would delay everybody else's.
      if (uid !== undefined && user.subscriptions >= maxConnectionsPerUser)
        throw new Overloaded(`Cannot start subscription ${id}: this user has too many`);
      user.subscriptions++;
      const over = new AbortController();
      const subscription = feed.subscribe(subscriberOf(parts, principal, user.budget), over.signal);
      subscriptions.set(key, subscription);
      signal.addEventListener("abort", () => over.abort(), { once: true });
      try {
        if (!signal.aborted) yield* feed.itemsOf(subscription);
      } finally {
        over.abort();
        subscriptions.delete(key);
        user.subscriptions--;
      }
    })();
  });

  server.handle(masterApi.confirmFeed, (request, call) => {
    const operation = `Cannot confirm subscription ${request.id}`;
    if (Math.max(request.added.length, request.removed.length) > maxTopicsPerCall) {
      const expected = `expected at most ${maxTopicsPerCall} topics in each list`;
      throw new WeirError("InvalidArgument", `${operation}: ${expected}`);
    }
    return withReadBarrier(parts, "linearizable", call, () => {
      // A call that the client has given up could undo the topic changes of a later one.
      if (call.aborted) call.signal.throwIfAborted();
      const subscription = subscriptions.get(`${call.connection.id} ${request.id}`);
      if (subscription === undefined) throw new WeirError("NotFound", `${operation}: it has ended`);
      const { scanned, ...response } = feed.confirm(subscription, request, metastore.appliedIndex);
      call.charge(costOfRows(scanned));
      if (call.principal.kind !== "token") return response;
      const { name, role, uid, gid, groups } = call.principal;
      return { ...response, user: { name, role, uid, gid, groups } };
    });
  });
}

function subscriberOf(parts: MasterParts, principal: Principal, budget: FeedBudget): Subscriber {
  const { metastore } = parts;
  const user = ordinaryUserOf(principal);
  const isHiddenTopic = (topic: Topic) => {
    const [kind, id] = [kindOfTopic(topic), idOfTopic(topic) as InodeId];
    if (user === undefined || (kind !== "inode" && kind !== "directory")) return false;
    const check = (reader: PointReader) => {
      if (kind === "inode") return isHidden(reader, user, id);
      // Report the removal of a directory, which nobody can traverse afterwards.
      return (inodeOf(reader, id)?.nlink ?? 0) > 0 && !mayTraverse(reader, user, id);
    };
    return budget.run(metastore, 1, check) ?? true;
  };
  // Ids are predictable, so an inode or session that does not exist yet must be refused.
  const mayWatch = (topic: Topic) => {
    const [kind, id] = [kindOfTopic(topic), idOfTopic(topic)];
    if (kind === "leaseRecalls") return hasRole(principal, "admin");
    if (kind === "session") {
      // The leases of an expired session are still recalled, but its owner is no longer known.
      return sessionOf(metastore, id as SessionId) === undefined
        ? indexOfPosition(id as SessionId) <= metastore.appliedIndex
        : isKnownOwner(parts, principal, id as SessionId);
    }
    const inode = id as InodeId;
    const check = (reader: PointReader) => {
      if (inodeOf(reader, inode) === undefined) return false;
      if (user === undefined) return true;
      return kind === "inode" ? !isHidden(reader, user, inode) : mayTraverse(reader, user, inode);
    };
    if (user === undefined) return check(metastore);
    return budget.run(metastore, newTopicShare, check) ?? false;
  };
  return { user: user?.uid, mayWatch, isHidden: isHiddenTopic, budget: user && budget };
}
