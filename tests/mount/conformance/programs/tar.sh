# tar restores content, modes, times and links, and finds no difference afterwards.
cd "$OUTSIDE"
mkdir --parents source/sub/empty
for number in $(seq $((20 * SIZE))); do seq "$number" > "source/sub/f$number"; done
echo fixed > source/read-only
chmod 400 source/read-only
ln --symbolic sub/f1 source/link
find source -depth -exec touch --no-dereference --date=@1000000000 {} +
tar --create --file="$M/archive.tar" source
tar --create --gzip --file="$M/archive.tar.gz" source
cd "$M"
tar --extract --file=archive.tar
tar --compare --file=archive.tar
echo "compared: $?"
find source -printf '%P %y %m %T@ %l\n' | sort | head --lines=8
tar --extract --overwrite --file=archive.tar.gz
tar --extract --recursive-unlink --file=archive.tar.gz
tar --compare --file=archive.tar.gz
echo added > source/added
tar --append --file=archive.tar source/added
tar --list --file=archive.tar | tail --lines=1
tar --create --directory="$N" source | tar --extract --directory="$OUTSIDE" --one-top-level=back
diff --recursive source "$OUTSIDE/back/source"
