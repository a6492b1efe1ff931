package peerapi

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/peer"
)

// A Client makes anonymous calls.
type Client struct {
	Dial peer.DialConfig
	// Formats is the newest format level that the caller can read.
	Formats group.Formats
}

// Call sends a message to the first of the URLs that answers, and decodes the reply.
func (c Client) Call(ctx context.Context, urls []string, method byte, payload []byte, reply any) error {
	b, err := peer.Ask(ctx, urls, c.Dial, method, payload)
	if err != nil {
		return err
	}
	return json.Unmarshal(b, reply)
}

// An Answer is the result of a Question to one URL.
type Answer struct {
	URL string
	Description
	Err error
}

// IsWaiting reports whether the answer comes from a member that cannot use its data.
func (a Answer) IsWaiting() bool {
	return HasCode(a.Err, CodeUnderRepair) || (a.Standing != nil && a.Standing.IsWaiting)
}

// IsRunning reports whether the answer comes from a member that runs on its data, and knows the other members.
func (a Answer) IsRunning() bool { return a.Err == nil && len(a.Members) > 0 }

// HasLeader reports whether the member is known to have a leader.
func (a Answer) HasLeader() bool { return a.Standing != nil && a.Standing.HasLeader }

// MayHaveData reports whether the member has, or for all that it says might have, some of a cluster's data.
func (a Answer) MayHaveData() bool {
	switch {
	case a.Standing == nil:
		return true
	case a.Standing.IsWaiting:
		return !a.Standing.IsEmpty
	}
	return a.Standing.Ends != nil || a.Origin != identity.EmptyOrigin()
}

// IsSilent reports whether no process has answered.
func (a Answer) IsSilent() bool {
	return errors.Is(a.Err, peer.ErrNotSent) && !errors.Is(a.Err, peer.ErrCertificate)
}

// Answers holds the answers of several members, in the order of their arrival.
type Answers []Answer

// Running returns the answers of the running members.
func (all Answers) Running() Answers {
	return slices.DeleteFunc(slices.Clone(all), func(a Answer) bool { return !a.IsRunning() })
}

// Best returns the cluster as a running member describes it. It prefers a member that lists one of the URLs, because
// another may be out of date.
func (all Answers) Best(urls []string) (identity.Cluster, error) {
	if running := all.Running(); len(running) > 0 {
		return running[max(0, slices.IndexFunc(running, func(a Answer) bool { return a.Has(urls) }))].Cluster, nil
	}
	err := errors.New("no other member answers")
	for _, a := range all {
		err = fmt.Errorf("%w: %w", err, cmp.Or(a.Err, fmt.Errorf("%s has no usable data", a.URL)))
	}
	return identity.Cluster{}, err
}

// askTimeout is the least time for which Ask waits. A long dial timeout extends it.
const askTimeout = 5 * time.Second

// Ask asks all URLs at once. It returns when all have answered or failed, or when isEnough, which may be nil, accepts an
// answer. The result is not nil.
func (c Client) Ask(ctx context.Context, urls []string, isJoining bool, isEnough func(Answer) bool) Answers {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	question := Question{IsJoining: isJoining, Formats: c.Formats}.Encode()
	arrived := make(chan Answer, len(urls))
	for _, url := range urls {
		go func() {
			ctx, cancel := c.Dial.WithTimeout(ctx, max(askTimeout, 2*c.Dial.Timeout), url)
			defer cancel()
			a := Answer{URL: url}
			a.Err = c.Call(ctx, []string{url}, MethodJoin, question, &a.Description)
			arrived <- a
		}()
	}
	all := Answers{}
	for range urls {
		if all = append(all, <-arrived); isEnough != nil && isEnough(all[len(all)-1]) {
			break
		}
	}
	return all
}

// Lists returns a function that accepts a running member that lists one of the URLs, or any running member if there are none.
func Lists(urls []string) func(Answer) bool {
	return func(a Answer) bool { return a.IsRunning() && (len(urls) == 0 || a.Has(urls)) }
}

// Describe returns the cluster of the members at urls. See [Answers.Best] for selfURLs, which may be empty.
func (c Client) Describe(ctx context.Context, urls, selfURLs []string) (identity.Cluster, error) {
	return c.Ask(ctx, urls, false, Lists(selfURLs)).Best(selfURLs)
}
