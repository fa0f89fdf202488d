/** Model-based testing of one part of the master's state. */
import * as fc from "fast-check";

/** A reference model that also drives the real state machine. */
export interface PlainModel<Step> {
  readonly driver: { end(): Promise<void> };
  /** Applies the step to the model and the state machine, and compares the results. */
  apply(step: Step): void;
  /** Compares the two states. */
  check(): void;
}

/**
 * Asserts that state and model agree after every step, and after a crash during log replay. Set
 * `WEIR_MODEL_RUNS` to try more histories.
 */
export async function followsModel<Step>(
  step: fc.Arbitrary<Step>,
  make: () => PlainModel<Step>,
): Promise<void> {
  await fc.assert(
    fc.property(fc.array(step, { minLength: 1, maxLength: 60, size: "max" }), async (steps) => {
      const model = make();
      for (const each of steps) {
        model.apply(each);
        model.check();
      }
      await model.driver.end();
    }),
    { numRuns: Number(process.env["WEIR_MODEL_RUNS"] ?? 60) },
  );
}
