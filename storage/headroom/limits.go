package headroom

import (
	"cmp"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/pebbledash/pebbledash/pkg/bytesize"
	"github.com/pebbledash/pebbledash/pkg/flagtext"
)

// Lower limits than these are taken for slips, such as a missing unit. No member could run with them.
const (
	minGivenBytes      = 100_000
	minGivenOperations = 10
)

// Limits holds what an operator knows about a disk. A limit that is 0 is found by the member.
type Limits struct {
	BytesPerSecond, OperationsPerSecond int64
	// IsNone is set if the member must find no limit.
	IsNone bool
}

// Lower returns limits that keep both l and other.
func (l Limits) Lower(other Limits) Limits {
	l.BytesPerSecond = Lesser(l.BytesPerSecond, other.BytesPerSecond)
	l.OperationsPerSecond = Lesser(l.OperationsPerSecond, other.OperationsPerSecond)
	l.IsNone = l.IsNone || other.IsNone
	return l
}

// Lesser returns the lower of two rates, of which 0 means no limit.
func Lesser(a, b int64) int64 { return min(cmp.Or(a, b), cmp.Or(b, a)) }

// ParseLimits reads "125MB/s,3000iops", either part of that, "none", or an empty text.
func ParseLimits(text string) (l Limits, err error) {
	if strings.EqualFold(strings.TrimSpace(text), "none") {
		return Limits{IsNone: true}, nil
	}
	items, err := flagtext.ParseItems(text)
	if err != nil {
		return Limits{}, err
	}
	for _, item := range items {
		if err := l.parsePart(item.Text); err != nil {
			return Limits{}, fmt.Errorf("%q %w", item.Text, err)
		}
	}
	return l, nil
}

func (l *Limits) parsePart(text string) (err error) {
	var n, least int64
	var field *int64
	size, isSpeed := strings.CutSuffix(text, "/s")
	if !isSpeed && strings.HasSuffix(strings.ToLower(text), "bps") {
		size, isSpeed = strings.CutSuffix(text, "ps")
	}
	if count, isCount := strings.CutSuffix(strings.ToLower(text), "iops"); isCount {
		field = &l.OperationsPerSecond
		least = minGivenOperations
		n, err = strconv.ParseInt(strings.TrimSpace(count), 10, 64)
	} else if isSpeed && strings.HasSuffix(size, "b") {
		return errBits
	} else if isSpeed {
		field = &l.BytesPerSecond
		least = minGivenBytes
		n, err = bytesize.Parse(size)
	}
	switch {
	case field == nil || err != nil:
		return errNoLimit
	case n < least:
		return errTooLow
	case *field != 0:
		return errRepeated
	}
	*field = n
	return nil
}

var (
	errNoLimit  = errors.New(`is not a limit of a disk; give one such as 125MB/s, 3000iops or both, or "none" by itself`)
	errBits     = errors.New("could mean bits or bytes; give bytes with a capital B, as in 125MB/s")
	errTooLow   = errors.New("is too low for a member; give at least 100kB/s and 10iops")
	errRepeated = errors.New("is the second limit of its kind; give one for bytes and one for operations")
)
