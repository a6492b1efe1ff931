//go:build linux

package crowds

import (
	"context"
	"math/rand/v2"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/benchmarks/rows"
)

const (
	// drawsForAllRows is the number of consecutive seeds whose draws have a crowd of each row.
	drawsForAllRows = 60
	// crowdCalls is the most calls that a crowd makes. Each crowd has its own numbers for them.
	crowdCalls = 1 << 24
)

// A rowForm is a row with its interface.
type rowForm struct {
	row    *rows.Row
	isJSON bool
}

// rowForms returns all rows that several clients can send at once, in a fixed random order.
var rowForms = sync.OnceValue(func() (forms []rowForm) {
	all, err := rows.All()
	if err != nil {
		panic(err)
	}
	for _, r := range all {
		if r.IsExclusive {
			continue
		}
		forms = append(forms, rowForm{row: r})
		if r.HasJSON() {
			forms = append(forms, rowForm{row: r, isJSON: true})
		}
	}
	rand.New(rand.NewPCG(1, 0)).Shuffle(len(forms), func(i, j int) { forms[i], forms[j] = forms[j], forms[i] })
	return forms
})

// newRowsDraw returns a draw whose crowds send rows of the wide benchmark. Its disks are quick, because memory is in question.
func newRowsDraw(seed uint64) *draw {
	random := rand.New(rand.NewPCG(seed, 0x726f_7773))
	d := &draw{
		seed: seed, members: make([]memberDisks, pick(random, 1, 1, 3)), memoryMiB: 512, isTLS: true, secretBytes: 70_000,
		length: 15 * time.Second, store: rows.Store{Scale: pick(random, 1, 3), Past: 2000},
	}
	forms := rowForms()
	count := (len(forms) + drawsForAllRows - 1) / drawsForAllRows
	for i := range count {
		form := forms[(int(seed%uint64(len(forms)))*count+i)%len(forms)]
		c := crowd{
			kind: callers, row: form.row, isJSON: form.isJSON, clients: pick(random, 100, 300, 300), clientsPerConnection: pick(random, 10, 100),
			members: d.drawTargets(random), patience: pick(random, waitingPatience, waitingPatience, 3*time.Second),
		}
		switch {
		case c.isJSON || c.row.Page != "":
			c.clientsPerConnection = 1
			if c.row.Waits {
				c.clients = 1500
			}
		case c.row.Waits:
			c.clients = 8000
			c.clientsPerConnection = 80
			c.patience = waitingPatience
			c.members = c.members[:1]
		}
		d.crowds = append(d.crowds, c)
	}
	return d
}

// startCallers starts a crowd that sends a row. The numbers of its calls begin above firstCall.
func (pop *population) startCallers(ctx context.Context, c crowd, id *identity, r *recorder, firstCall int64) error {
	sessions := make([]*rows.Session, c.connections())
	for i := range sessions {
		member := c.members[i%len(c.members)]
		// The connection is made at its first call.
		conn, err := id.connect(pop.task.Endpoints[member])
		if err != nil {
			return err
		}
		target := rows.Target{
			Conn: conn, HTTP: &http.Transport{DialContext: id.dialer.DialContext, TLSClientConfig: id.tls.Clone()},
			URL: pop.task.Endpoints[member], OperatorsURL: pop.task.OperatorsURLs[member], Store: pop.task.Store,
			Hold: func(ctx context.Context) {
				r.addOutcome(held)
				<-ctx.Done()
			},
		}
		if i > 0 {
			sessions[i] = sessions[0].At(target)
			continue
		}
		sessions[i] = &rows.Session{Target: target, Row: c.row, IsJSON: c.isJSON}
		if err := sessions[i].Open(ctx); err != nil {
			return err
		}
	}
	var calls pacer
	var numCalls atomic.Int64
	for client := range c.clients {
		call := func(ctx context.Context) string {
			return outcomeOf(sessions[client%len(sessions)].Call(ctx, firstCall+numCalls.Add(1)))
		}
		go pop.repeat(ctx, c, client, &calls, r, call, func() { sleep(ctx, retryPause/10) })
	}
	return nil
}

func TestSixtyDrawsCoverAllRows(t *testing.T) {
	for _, first := range []uint64{1, 1000} {
		left := slices.Clone(rowForms())
		require.Greater(t, len(left), 200)
		for seed := first; seed < first+drawsForAllRows; seed++ {
			for _, c := range newRowsDraw(seed).crowds {
				left = slices.DeleteFunc(left, func(f rowForm) bool { return f == rowForm{c.row, c.isJSON} })
			}
		}
		require.Empty(t, left)
	}
}
