import { setAssertionHandler } from "../../src/lib/assert.ts";

/** Runs `work`, and returns the messages of the assertions that failed, even if they were caught. */
export async function failedAssertionsOf(work: () => unknown): Promise<string[]> {
  const failed: string[] = [];
  const previous = setAssertionHandler(({ message }) => failed.push(message));
  try {
    await work();
  } finally {
    setAssertionHandler(previous);
  }
  return failed;
}
