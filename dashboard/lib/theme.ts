/** The colour theme. It follows the system until the user chooses the other one. */
import { Store } from "./store.ts";

const storageKey = "weir.theme";
const prefersDark = matchMedia("(prefers-color-scheme: dark)");
const systemTheme = () => (prefersDark.matches ? "dark" : "light");

function applyTheme(): string {
  const name = localStorage.getItem(storageKey) ?? systemTheme();
  document.documentElement.dataset["theme"] = name;
  return name;
}

export const theme = new Store(applyTheme());
prefersDark.addEventListener("change", () => (theme.value = applyTheme()));

export function toggleTheme(): void {
  const next = theme.value === "dark" ? "light" : "dark";
  if (next === systemTheme()) localStorage.removeItem(storageKey);
  else localStorage.setItem(storageKey, next);
  theme.value = applyTheme();
}
