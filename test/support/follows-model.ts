/** Histories of commands against a plain model of one part of the state. */
import fc from "fast-check";

/** What a test takes for the truth, beside the state machine that it drives. */
export interface PlainModel<Step> {
  readonly driver: { end(): Promise<void> };
  /** Does the step to both, and compares the answers. */
  apply(step: Step): void;
  /** Compares what both have come to. */
  check(): void;
}

/**
 * Asserts that state and model stay together through any steps: after each of them, and for a master that crashes on its
 * way through the log. `WEIR_MODEL_RUNS` asks for more histories.
 */
export async function followsModel<Step>(
  step: fc.Arbitrary<Step>,
  make: () => PlainModel<Step>,
): Promise<void> {
  await fc.assert(
    fc.asyncProperty(
      fc.array(step, { minLength: 1, maxLength: 60, size: "max" }),
      async (steps) => {
        const model = make();
        for (const each of steps) {
          model.apply(each);
          model.check();
        }
        await model.driver.end();
      },
    ),
    { numRuns: Number(process.env["WEIR_MODEL_RUNS"] ?? 60) },
  );
}
