#compdef @PROGRAM@
_complete_@FUNCTION@() {
    local line="${(j: :)words[1,CURRENT-1]} $QIPREFIX$IPREFIX$PREFIX" result=1
    local -a found=(${(f)"$(@VARIABLE@=zsh @COMPLETER@ -- "$line" 2>/dev/null)"})
    # The first character says whether the word continues after the candidate.
    local -a open=(${${(M)found:#+*}#?}) closed=(${${(M)found:#.*}#?})
    (( $#open )) && _describe -V values open -S '' && result=0
    (( $#closed )) && _describe -V values closed && result=0
    return result
}
compdef _complete_@FUNCTION@ @PROGRAM@
# zsh runs an installed script at the first Tab, and expects completions from that run.
if [[ $funcstack[1] == _@PROGRAM@ ]]; then _complete_@FUNCTION@; fi
