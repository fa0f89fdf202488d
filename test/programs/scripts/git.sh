# A repository is cloned, changed, packed and checked.
export GIT_CONFIG_GLOBAL=/dev/null GIT_AUTHOR_DATE=2020-01-01T00:00:00Z GIT_COMMITTER_DATE=2020-01-01T00:00:00Z
export GIT_AUTHOR_NAME=somebody GIT_AUTHOR_EMAIL=somebody@example.org
export GIT_COMMITTER_NAME=somebody GIT_COMMITTER_EMAIL=somebody@example.org
if [ "$SHORT" ]; then
  cp -r "$REPOSITORY/scripts/tests" "$BESIDE/origin"
  git -C "$BESIDE/origin" init -q -b main --template=
  git -C "$BESIDE/origin" add .
  git -C "$BESIDE/origin" commit -q -m first
  origin=$BESIDE/origin
else
  origin=$REPOSITORY
fi
git clone -q --template= --no-local "$origin" repository 2>&1
cd repository
git ls-files | wc -l
# Git must not need to reread freshly checked-out files.
git diff-files
first=$(git ls-files | head -n 1)
git checkout -q -b side
echo changed >>"$first"
git commit -q -a -m changed
git checkout -q -
echo other >new
git add new
git commit -q -m other
git merge -q -m merged side
git log --format=%s -4
git gc -q
git fsck --strict 2>&1
git status --short
git reset -q --hard HEAD~1
git diff --stat HEAD@{1}
