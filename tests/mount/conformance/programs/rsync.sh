# rsync copies a tree with its times, modes and links, notices that nothing has changed, and copies exactly
# what has.
copy() { rsync --out-format=%n "$@"; }
list() { (cd "$1" && find . -printf '%P %y %m %T@ %l\n' | sort); }
mkdir "$OUTSIDE/source"
cd "$OUTSIDE/source"
mkdir --parents sub/deep
for number in $(seq $((20 * SIZE))); do seq "$number" > "sub/f$number"; done
echo secret > private
chmod 600 private
echo run > sub/program
chmod 755 sub/program
ln --symbolic sub/f1 link
find . -depth -exec touch --no-dereference --date=@1000000000.123456789 {} +
cd ..
copy --archive source/ "$M/copy" | wc --lines
diff <(list source) <(list "$M/copy")
echo "second run: $(copy --archive source/ "$M/copy")"
echo "with attributes: $(copy --archive --xattrs source/ "$M/copy")"
echo "with checksums: $(copy --archive --checksum source/ "$M/copy")"
echo changed > source/sub/f3
rm source/sub/f4
touch --date=@1000000001 source/sub
copy --archive --delete source/ "$M/copy"
copy --archive --inplace --append-verify source/ "$M/copy"
copy --archive --delay-updates --partial source/ "$M/other" | wc --lines

# Out of the mount, from another machine.
copy --archive "$N/copy/" back | wc --lines
diff <(list source) <(list back)
diff --recursive source back
