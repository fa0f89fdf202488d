/** The cluster's state and problems. The shell polls them once, for all screens. */
import { createContext } from "preact";
import { useContext } from "preact/hooks";
import type { Cluster, ProblemList } from "../../src/api/schemas/cluster.ts";
import type { Resource } from "./poll.ts";

interface Health {
  readonly cluster: Resource<Cluster>;
  readonly problems: Resource<ProblemList>;
}

export const HealthContext = createContext<Health>({ cluster: {}, problems: {} });

export function useHealth(): Health {
  return useContext(HealthContext);
}
