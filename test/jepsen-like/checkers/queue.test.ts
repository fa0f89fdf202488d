import assert from "node:assert/strict";
import {
  checkQueue,
  type QueueInput,
  type QueueOutput,
} from "../../../jepsen-like/checkers/queue.ts";
import { operation } from "./operations.ts";

type When = readonly [number, number];

const done: QueueOutput = { kind: "done" };
const refused: QueueOutput = { kind: "refused", code: "NotFound" };
const of = (client: number, when: When, input: QueueInput, output: QueueOutput | string) =>
  operation(client, when, input, output);
const put = (when: When, output: QueueOutput | string = done) =>
  of(0, when, { kind: "put", element: "e" }, output);
const take = (client: number, when: When, output: QueueOutput | string = done) =>
  of(client, when, { kind: "take", element: "e" }, output);
const look = (place: string, ...elements: string[]) =>
  of(9, [90, 91], { kind: "look", place }, { kind: "elements", elements });

const validationErrors = (...history: Parameters<typeof checkQueue>[0]) =>
  checkQueue(history).map(({ explanation }) => explanation);

describe("the queue checker", () => {
  it("accepts a single consumer, and enqueues or dequeues of unknown outcome", () => {
    assert.deepEqual(
      validationErrors(put([0, 1]), take(1, [2, 3]), look("waiting"), look("taken-1", "e")),
      [],
    );
    assert.deepEqual(validationErrors(put([0, 1]), take(1, [2, 5]), take(2, [2, 3], refused)), []);
    const lost = [put([0, 1], "?"), take(1, [2, 3], "?")];
    for (const places of [["waiting"], ["taken-1"], []]) {
      assert.deepEqual(
        validationErrors(...lost, look("none"), ...places.map((place) => look(place, "e"))),
        [],
      );
    }
  });

  it("rejects items that are taken twice, lost, duplicated, misplaced or never enqueued", () => {
    assert.match(
      validationErrors(put([0, 1]), take(1, [2, 3]), take(2, [2, 3]))[0]!,
      /by 2 clients/,
    );
    assert.match(validationErrors(put([0, 1]), look("waiting"))[0]!, /lost/);
    assert.match(validationErrors(put([0, 1]), take(1, [2, 3], "?"), look("waiting"))[0]!, /lost/);
    assert.match(
      validationErrors(put([0, 1]), look("waiting", "e"), look("taken-1", "e"))[0]!,
      /2 places/,
    );
    assert.match(
      validationErrors(put([0, 1]), take(1, [2, 3]), look("waiting", "e"))[0]!,
      /not in taken-1/,
    );
    assert.match(validationErrors(look("waiting", "f"))[0]!, /nobody put it/);
    assert.match(validationErrors(put([0, 1], "Busy"), look("waiting", "e"))[0]!, /its put failed/);
    assert.match(validationErrors(put([0, 1]), take(1, [2, 3], refused))[0]!, /nobody else/);
  });
});
