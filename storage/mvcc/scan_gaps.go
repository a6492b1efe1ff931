package mvcc

// maxStretchKeys ends a stretch early. A very long gap is then noted in parts, even if no scan gets through it in time.
const maxStretchKeys = 16 * stepsPerCheck

// stretch is the part of a scan since its last key, or since its last jump over a gap (see gaps.go).
type stretch struct {
	// start is the least user key of the stretch. rowsBefore counts the rows that the iterator has walked before it.
	start      []byte
	rowsBefore int
	// followsGap is set if the stretch began with a jump.
	followsGap bool
	// gapStart and gapEnd are the bounds of the next gap. gapEnd is empty if there is none.
	gapStart, gapEnd string
}

// move moves the iterator to the next stored key that is not in a gap.
func (sc *Scanner) move() bool {
	st := &sc.stretch
	isFirst := !sc.started
	sc.started = true
	if isFirst {
		*st = stretch{start: append(st.start[:0], sc.span.Key...)}
		sc.findGap(st.start)
	}
	if st.gapEnd != "" {
		next := sc.span.Key
		if !isFirst {
			sc.seekBuf = append(append(sc.seekBuf[:0], sc.key...), 0)
			next = sc.seekBuf
		}
		if string(next) >= st.gapEnd {
			sc.findGap(next)
		}
		if st.gapEnd != "" && string(next) >= st.gapStart {
			return sc.jump(next)
		}
	}
	if isFirst {
		return sc.it.First()
	}
	return sc.it.NextPrefix()
}

// findGap looks for the first gap that ends after key.
func (sc *Scanner) findGap(key []byte) {
	if sc.appliedRev > 0 {
		sc.stretch.gapStart, sc.stretch.gapEnd = sc.store.gaps.first(Span{key, sc.span.End}, sc.appliedRev)
	}
}

// jump moves the iterator past the next gap, which holds the key next.
func (sc *Scanner) jump(next []byte) bool {
	st := &sc.stretch
	// Even a short stretch is worth noting between two gaps, because it saves a seek.
	rows := sc.endStretch(next, st.followsGap)
	*st = stretch{start: append(st.start[:0], st.gapEnd...), rowsBefore: rows, followsGap: true}
	if sc.err != nil || !sc.span.Contains(st.start) {
		return false
	}
	sc.findGap(st.start)
	sc.seekBuf = sc.store.group.dataPrefix(sc.seekBuf[:0], st.start)
	return sc.it.SeekGE(sc.seekBuf)
}

// passKey ends the stretch before the current key, and begins a new one after it.
func (sc *Scanner) passKey() {
	st := &sc.stretch
	st.rowsBefore = sc.endStretch(sc.key, false)
	st.start = append(append(st.start[:0], sc.key...), 0)
	st.followsGap = false
}

// endStretch notes the stretch up to end as a gap, if it is long or if isForced is set. It returns the rows that the
// iterator has walked in all.
func (sc *Scanner) endStretch(end []byte, isForced bool) (rows int) {
	rows = rowsWalked(sc.it)
	if n := rows - sc.stretch.rowsBefore; (n >= minGapRows || isForced) && sc.appliedRev > 0 {
		sc.fail(sc.store.noteGap(Span{sc.stretch.start, end}, sc.appliedRev, n))
	}
	return rows
}
