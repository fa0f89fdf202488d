/** Chooses the arguments of the commands for data sets. */
import { buildOf } from "../../../../src/master/state/core/data-sets.ts";
import * as model from "../../../../src/master/state/core/model.ts";
import type { Present } from "./present.ts";

/** Picks a data set, with its running build and one of its generations. */
export function dataSetOf(present: Present) {
  const all = present.records("mount/", model.mount).filter(({ index }) => index !== undefined);
  const id = present.id(all.map((each) => each.id));
  const generations = all.find((each) => each.id === id)?.index!.generations ?? [];
  const generation = generations.length === 0 ? undefined : present.one(generations);
  return { id, build: buildOf(present.machine.state, { id }), generation };
}
