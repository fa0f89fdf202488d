import { describeUfsContract } from "../contract/ufs.ts";
import { MemoryUfs } from "../support/fakes/memory-ufs.ts";

describe("the in-memory UFS", () => {
  describeUfsContract({ open: () => Promise.resolve(new MemoryUfs()) });
});
