import { describeUfsContract } from "../contract/ufs.ts";
import { MemoryUfs } from "../support/fakes/memory-ufs.ts";

describe("a store in the heap as under storage", () => {
  describeUfsContract({ open: () => Promise.resolve(new MemoryUfs()) });
});
