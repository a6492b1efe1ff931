package sequencer

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/pebbledash/pebbledash/pkg/wire"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// encodeEffects encodes the effects of several groups for a decision. Each group is written as its ID (uvarint), the
// length of its effects (uvarint), and the effects. The encoding is part of the log's format, and should not be
// changed.
func encodeEffects(effects []evaluate.GroupEffects) []byte {
	var dst []byte
	for _, p := range effects {
		dst = binary.AppendUvarint(dst, uint64(p.Group))
		dst = binary.AppendUvarint(dst, uint64(len(p.Effects)))
		dst = append(dst, p.Effects...)
	}
	return dst
}

// LastDecision describes the last multi-group change that core has applied. It returns the change's ID, and the
// affected groups other than core. The ID is 0 if there is no such change.
func LastDecision(core *mvcc.Store) (id uint64, groups []mvcc.GroupID, _ error) {
	id, effects, err := readDecision(core)
	for _, e := range effects {
		groups = append(groups, e.Group)
	}
	return id, groups, err
}

// readDecision returns the ID of core's last decision, and its effects on the other groups.
func readDecision(core *mvcc.Store) (id uint64, effects []evaluate.GroupEffects, _ error) {
	id, encoded, err := core.Decision()
	if err != nil {
		return 0, nil, err
	}
	effects, err = decodeEffects(encoded)
	return id, effects, err
}

var errShortEffects = errors.New("cannot decode a change that spans several raft groups: the data is truncated")

func decodeEffects(data []byte) ([]evaluate.GroupEffects, error) {
	var effects []evaluate.GroupEffects
	for r := wire.NewReader(data); r.Len() > 0; {
		g := r.Uint()
		encoded := r.Bytes()
		if r.Err() != nil {
			return nil, errShortEffects
		}
		if g == 0 || g > 1<<16-1 {
			return nil, fmt.Errorf("a change that spans several raft groups contains the invalid group ID %d", g)
		}
		effects = append(effects, evaluate.GroupEffects{Group: mvcc.GroupID(g), Effects: encoded})
	}
	return effects, nil
}
