_complete_@FUNCTION@() {
    # $2 is the text that bash replaces. It starts after the last colon, equals sign or open quote.
    mapfile -t COMPREPLY < <(@VARIABLE@=bash @COMPLETER@ -- "${COMP_LINE:0:COMP_POINT}" "$2" 2>/dev/null)
    if [[ ${COMPREPLY-} == *[=/] ]]; then compopt -o nospace 2>/dev/null; fi
    return 0
}
complete -o bashdefault -o nosort -F _complete_@FUNCTION@ @PROGRAM@
