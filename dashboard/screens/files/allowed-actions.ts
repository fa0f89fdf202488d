/** The server says which actions on a file can succeed. The page has no rules of its own. */
import type { AllowedActions } from "../../../src/api/schemas/files.ts";
import { useApi } from "../../lib/poll.ts";

export type Allowed = AllowedActions["actions"];

/** Returns undefined until the first answer, and no action if the path cannot be used. */
export function useAllowed(path: string): Allowed | undefined {
  const query = { path };
  const { data, error } = useApi<AllowedActions>("/files/actions", { query, intervalMs: 5000 });
  return data?.actions ?? (error && []);
}
