import { runScript } from "../guide-shell.ts";

const packages = [
  "r-base=4.5.3",
  "r-arrow=25.0.0",
  "r-dplyr=1.2.1",
  "r-httr2=1.3.0",
  "r-jsonlite=2.0.0",
  "r-roxygen2=8.1.0",
  "r-testthat=3.3.2",
  "r-yaml=2.3.12",
];

/** Installs R and its packages on first use, and returns their prefix. */
export function installR(): string {
  return runScript("conda.sh", "r", ...packages);
}
