package member

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/group"
)

// debtReport is the encoding of reportedDebt that the previous release sends and reads.
const debtReport = "\x01" + "\xac\x02" + "\x80\x94\xeb\xdc\x03" + "\x01"

var reportedDebt = group.Debt{Bytes: 1, MaxBytes: 300, Lag: time.Second, IsWriting: true}

func TestDebtEncoding(t *testing.T) {
	require.Equal(t, debtReport, string(encodeDebt(reportedDebt)))
	got, ok := decodeDebt([]byte(debtReport))
	require.True(t, ok)
	require.Equal(t, reportedDebt, got)
	for n := range len(debtReport) {
		_, ok := decodeDebt([]byte(debtReport[:n]))
		require.False(t, ok, "the first %d bytes", n)
	}

	limited := reportedDebt
	limited.Allowance = 9
	limited.DiskLimit = 10
	require.Equal(t, debtReport+"\x09\x0a", string(encodeDebt(limited)))
	got, ok = decodeDebt([]byte(debtReport + "\x09\x0a" + "later fields"))
	require.True(t, ok)
	require.Equal(t, limited, got)
	_, ok = decodeDebt([]byte(noHeadroom))
	require.False(t, ok)
}

// FuzzDebt checks that exactly the valid debts survive their encoding, and that any bytes yield only a valid one.
func FuzzDebt(f *testing.F) {
	f.Add(int64(1), int64(300), int64(time.Second), true, []byte("later fields"))
	f.Add(int64(0), int64(1), int64(0), false, []byte(debtReport))
	f.Add(int64(1), int64(0), int64(0), false, []byte{1, 0, 0, 0})
	f.Add(int64(-1), int64(1), int64(0), false, []byte{})
	f.Add(int64(1<<50), int64(1), int64(0), false, []byte{})
	isValid := func(d group.Debt) bool {
		return min(d.Bytes, d.Allowance, d.DiskLimit) >= 0 && d.MaxBytes > 0 && max(d.Bytes, d.MaxBytes, d.Allowance, d.DiskLimit) < 1<<50
	}
	f.Fuzz(func(t *testing.T, bytes, maxBytes, lag int64, isWriting bool, rest []byte) {
		want := group.Debt{Bytes: bytes, MaxBytes: maxBytes, Lag: time.Duration(lag), IsWriting: isWriting, Allowance: 9, DiskLimit: 10}
		got, ok := decodeDebt(append(encodeDebt(want), rest...))
		require.Equal(t, isValid(want), ok)
		if ok {
			require.Equal(t, want, got)
		}
		if d, ok := decodeDebt(rest); ok {
			require.True(t, isValid(d), "%+v", d)
		}
	})
}
