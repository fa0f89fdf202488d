import assert from "node:assert/strict";
import * as fc from "fast-check";
import { withDataSets } from "../../dashboard/screens/lineage/data-sets.ts";
import {
  type Dependencies,
  nodeHeight,
  nodeWidth,
} from "../../dashboard/screens/lineage/geometry.ts";
import { layOut } from "../../dashboard/screens/lineage/layout.ts";

function assertDrawable(jobs: readonly Dependencies[]): void {
  const { centres, edges, width, height } = layOut(jobs);
  assert.equal(centres.size, jobs.length);
  assert.equal(edges.length, jobs.flatMap(({ parents }) => parents).length);
  assert.ok(edges.every(({ line }) => !line.includes("NaN")));
  const points = [...centres.values()];
  for (const { x, y } of points) {
    assert.ok(x > 0 && x < width && y > 0 && y < height);
    const overlapping = points.filter(
      (other) => Math.abs(other.x - x) < nodeWidth && Math.abs(other.y - y) < nodeHeight,
    );
    assert.equal(overlapping.length, 1);
  }
}

describe("The layout of the lineage graph", () => {
  it("places every job of any graph without overlaps", async () => {
    const choices = fc.array(fc.array(fc.nat(), { maxLength: 3 }), { maxLength: 25, size: "max" });
    const property = fc.property(choices, (all) =>
      assertDrawable(
        all.map((picks, id) => ({
          id,
          parents: id === 0 ? [] : [...new Set(picks.map((pick) => pick % id))],
        })),
      ),
    );
    await fc.assert(property, { numRuns: 40 });
  });

  const shapes: Record<string, (id: number) => number[]> = {
    chain: (id) => [id - 1],
    fan: () => [0],
    ladder: (id) => [id - 1, id - 2],
    tree: (id) => [(id - 1) >> 1],
    "set of unrelated jobs": () => [],
  };
  for (const [name, parentsOf] of Object.entries(shapes)) {
    it(`gives a ${name} of size 1,000 the proportions of a screen`, () => {
      const jobs = Array.from({ length: 1000 }, (_, id) => ({
        id,
        parents: parentsOf(id).filter((each) => each >= 0 && each < id),
      }));
      assertDrawable(jobs);
      const { width, height } = layOut(jobs);
      assert.ok(width > height && width < 4 * height, `${width} by ${height}`);
    });

    it(`fits a ${name} of size 25 on one page, with its data sets`, () => {
      const { all } = withDataSets(
        Array.from({ length: 25 }, (_, id) => ({
          id,
          parents: parentsOf(id).filter((each) => each >= 0 && each < id),
          sources: id % 8 === 0 ? [{ path: `/input-${id}`, kind: "file" }] : [],
          sourceCount: id === 8 ? 100 : 0,
        })),
      );
      assert.equal(all.length, 30);
      assertDrawable(all);
      const { width, height } = layOut(all);
      assert.ok(width <= 1210 && height <= 780, `${width} by ${height}`);
    });
  }
});
