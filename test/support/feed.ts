/** Subscribes to a master's change feed by hand. */
import { masterApi } from "../../src/rpc/protocol/master-api.ts";
import type { Change, Topic } from "../../src/rpc/protocol/master/feed.ts";
import type { RpcClient } from "../../src/rpc/tcp/client.ts";

/** Far above the ids of a client's own subscriptions on the same connection. */
let lastId = 2 ** 40;

/** Watches topics for their changes after log index `after`. Ends after 30 s, or with `close`. */
export async function watchFeed(master: RpcClient, topics: readonly Topic[], after: number) {
  const id = ++lastId;
  const closed = new AbortController();
  const signal = AbortSignal.any([closed.signal, AbortSignal.timeout(30_000)]);
  const items = master.stream(masterApi.subscribe, { id }, { signal });
  const pull = () => items.next().catch(() => undefined);
  let next = pull();
  const confirm = (added: readonly (readonly [Topic, number])[]) =>
    master.call(masterApi.confirmFeed, { id, added, removed: [] }, { deadlineMs: 30_000 });
  const { refused, missed } = await confirm(topics.map((topic) => [topic, after]));
  if (missed === undefined) throw new Error("the master has no history");
  const seen: Change[] = [...missed];
  let index = 0;
  /** Returns all changes up to now. */
  const changes = async () => {
    for (const { feedIndex } = await confirm([]); index < feedIndex; next = pull()) {
      const item = (await next)?.value;
      if (item?.kind !== "change") throw new Error("the feed has a gap or has ended");
      seen.push(item);
      ({ index } = item);
    }
    return seen;
  };
  return { refused, changes, close: () => closed.abort() };
}
