import { itKeepsAMinimum, Teams } from "./teams.ts";

describe("shares of a cache of 1 GiB", function () {
  this.timeout(1_200_000);
  itKeepsAMinimum(new Teams(1024 ** 3));
});
