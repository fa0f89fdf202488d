import assert from "node:assert/strict";
import {
  checkDataSet,
  type DataSetInput,
  filesPerBatch,
} from "../../../jepsen-like/data-set/operations.ts";

function seen(
  client: number,
  generation: number,
  batches: number,
  input: DataSetInput = { kind: "read" },
) {
  const output = { generation, files: batches * filesPerBatch };
  return {
    client,
    input,
    calledNs: 0n,
    returnedNs: 1n,
    result: { kind: "ok", position: 0, output },
  } as const;
}

describe("the checker of data sets", () => {
  it("accepts readers that lag behind a sync", () => {
    assert.deepEqual(
      checkDataSet([seen(0, 2, 2, { kind: "sync", batches: 2 }), seen(1, 1, 1), seen(1, 2, 2)]),
      [],
    );
  });

  it("finds partial, changed and outdated generations", () => {
    const histories = [
      [seen(1, 1, 0.5)],
      [seen(1, 1, 1), seen(2, 1, 2)],
      [seen(1, 2, 2), seen(1, 1, 1)],
      [seen(0, 1, 1, { kind: "sync", batches: 2 })],
    ];
    for (const history of histories) assert.equal(checkDataSet(history).length, 1);
  });
});
