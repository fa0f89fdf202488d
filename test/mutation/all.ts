/** All planted bugs. */
import { accessMutants } from "./access-bugs.ts";
import { clientMutants } from "./client-bugs.ts";
import { contentMutants } from "./content-bugs.ts";
import { coreMutants } from "./core-bugs.ts";
import { diskMutants } from "./disk-bugs.ts";
import { edgeMutants } from "./edge-bugs.ts";
import { fuseMutants } from "./fuse-bugs.ts";
import { hostMutants } from "./host-bugs.ts";
import { journalMutants } from "./journal-bugs.ts";
import { holderMutants } from "./keeper-bugs.ts";
import { lineageMutants } from "./lineage-bugs.ts";
import { lockMutants } from "./lock-bugs.ts";
import { metadataMutants } from "./metadata-bugs.ts";
import { localWriteMutants } from "./local-write-bugs.ts";
import { mountMutants } from "./mount-bugs.ts";
import type { Mutant } from "./mutant.ts";
import { pathMutants } from "./path-bugs.ts";
import { serviceMutants } from "./service-bugs.ts";
import { stateMutants } from "./state-bugs.ts";
import { storeMutants } from "./store-bugs.ts";
import { streamMutants } from "./stream-bugs.ts";

export const allMutants: readonly Mutant[] = [
  ...coreMutants,
  ...hostMutants,
  ...journalMutants,
  ...stateMutants,
  ...contentMutants,
  ...pathMutants,
  ...mountMutants,
  ...metadataMutants,
  ...serviceMutants,
  ...holderMutants,
  ...clientMutants,
  ...accessMutants,
  ...edgeMutants,
  ...diskMutants,
  ...streamMutants,
  ...localWriteMutants,
  ...storeMutants,
  ...fuseMutants,
  ...lockMutants,
  ...lineageMutants,
];
