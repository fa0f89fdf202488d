/** Labels of recorded jobs. */
import type { Job } from "./namespace.ts";

/** Whether a job has all of these labels, each with its value. */
export function hasLabels(
  { labels = {} }: Pick<Job, "labels">,
  wanted: Readonly<Record<string, string>>,
): boolean {
  return Object.entries(wanted).every(([key, value]) => labels[key] === value);
}
