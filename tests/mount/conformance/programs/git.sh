# A repository lives through commits, branches, a conflict, a rebase, garbage collection, clones and pushes
# from another machine. No object is damaged and no change is left over.
export GIT_AUTHOR_NAME=a GIT_AUTHOR_EMAIL=a@b GIT_COMMITTER_NAME=a GIT_COMMITTER_EMAIL=a@b
export GIT_AUTHOR_DATE=@1000000000 GIT_COMMITTER_DATE=@1000000000
cd "$M"
git init --quiet --initial-branch=main repository
cd repository
for number in $(seq $((20 * SIZE))); do
    mkdir --parents "d$((number % 5))"
    echo "line $number" > "d$((number % 5))/f$number"
done
git add .
git commit --quiet --message=first
git switch --quiet --create topic
echo topic >> d1/f1
git commit --quiet --all --message=topic
git switch --quiet main
echo main >> d1/f1
git mv d2/f2 d2/moved
git commit --quiet --all --message=main
git merge --quiet topic || echo "conflict: $(git diff --name-only --diff-filter=U)"
printf 'line 1\nboth\n' > d1/f1
git commit --quiet --all --message=merged
git switch --quiet --create linear main~1
echo new > new
git add new
git commit --quiet --message=new
git rebase --quiet main
git stash list
git gc --quiet --prune=now
git fsck --strict --full
git worktree add --quiet ../tree topic
cat ../tree/d1/f1

# Another machine clones and pushes.
git clone --quiet "$N/repository" "$N/clone" 2>&1
cd "$N/clone"
echo pushed > pushed
git add pushed
git commit --quiet --message=pushed
git push --quiet origin HEAD:refs/heads/pushed
git fsck --strict --full
cd "$M/repository"
git merge --quiet pushed
cat pushed new d1/f1
git log --graph --format=%s
git status --short
find . -type f -name '*.lock'
