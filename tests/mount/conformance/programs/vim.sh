# vim saves with every kind of backup, and restores what was not saved when it was killed.
vim=(vim -N -u NONE -i NONE -es)
cd "$M"
for copy in yes no auto; do
    printf 'one\n' > f
    "${vim[@]}" -c "set backup backupskip= backupcopy=$copy" -c 'normal otwo' -c wq f
    echo "$copy: $(cat f f~ | tr '\n' ' ')"
    rm f~
done
printf 'one\n' > f
"${vim[@]}" -c 'set swapfile directory=.' -c 'normal olost' -c preserve -c 'silent !kill -9 $PPID' f || true
ls --almost-all
"${vim[@]}" -r -c 'write! recovered' -c quit! f
cat recovered f
