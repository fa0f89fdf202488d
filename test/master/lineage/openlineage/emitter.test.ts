import assert from "node:assert/strict";
import { systemClock } from "../../../../src/lib/clock.ts";
import type { WriteId } from "../../../../src/lib/ids.ts";
import { silentLogger } from "../../../../src/lib/logger.ts";
import {
  maxQueuedEvents,
  OpenLineageEmitter,
} from "../../../../src/master/lineage/openlineage/emitter.ts";
import type { EventType } from "../../../../src/master/lineage/openlineage/events.ts";
import { lineageOf } from "../../../../src/master/state/core/lineage-queries.ts";
import { eventually } from "../../../support/eventually.ts";
import { useForwardProxy } from "../../../support/servers/forward-proxy.ts";
import { World } from "../inputs/world.ts";
import { assertValid, Endpoint } from "./endpoint.ts";

describe("the OpenLineage emitter", () => {
  let world: World;
  let endpoint: Endpoint;
  let settings: { url: string };
  let term: AbortController;
  let emit: (type: EventType) => void;
  const received = async (count: number) => {
    await eventually("the events", () => endpoint.events.length >= count);
    return endpoint.events.slice(0, count).map(({ eventType }) => eventType);
  };

  beforeEach(async () => {
    [world, endpoint, term] = [new World(), new Endpoint(), new AbortController()];
    const reader = world.machine.state;
    settings = { url: await endpoint.listen() };
    const parts = { reader, leaderTerm: term, clock: systemClock, logger: silentLogger };
    const emitter = new OpenLineageEmitter({ settings, ...parts });
    const id = world.record([], "/out");
    emit = (type) =>
      emitter.emit(type, { id, epoch: 7 as WriteId, record: lineageOf(reader, id)! });
  });
  afterEach(() => {
    term.abort();
    endpoint.close();
    world.close();
  });

  it("sends events that the specification accepts", async () => {
    const types = ["START", "COMPLETE", "FAIL", "ABORT"] as const;
    for (const type of types) emit(type);
    assert.deepEqual(await received(4), types);
    endpoint.events.forEach(assertValid);
    assert.throws(() => assertValid({ ...endpoint.events[0], run: { runId: "7" } }), /uuid/);
  });

  describe("behind a proxy", () => {
    const proxy = useForwardProxy();
    it("sends its events through it", async () => {
      settings.url = settings.url.replace("127.0.0.1", "lineage.invalid");
      emit("START");
      assert.deepEqual(await received(1), ["START"]);
      assert.deepEqual(proxy.targets, [settings.url]);
    });
  });

  it("repeats an event after an outage, but not one that was rejected", async () => {
    const statuses = [503, 200, 400];
    endpoint.respond = () => statuses.shift() ?? 200;
    for (const type of ["START", "FAIL", "ABORT"] as const) emit(type);
    assert.deepEqual(await received(2), ["START", "ABORT"]);
  });

  it("drops the oldest waiting events when its queue is full", async () => {
    for (const type of ["START", "FAIL", "ABORT"] as const) emit(type);
    for (let i = 1; i < maxQueuedEvents; i++) emit("COMPLETE");
    assert.deepEqual(await received(3), ["START", "ABORT", "COMPLETE"]);
  });
});
