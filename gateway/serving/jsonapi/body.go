package jsonapi

import (
	"bytes"
	"context"
	"encoding/base64"
	"errors"
	"io"
	"slices"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// A Claim is the memory of the current message of one HTTP request. Only Release may be called concurrently.
type Claim interface {
	// Await waits for the memory to receive and decode a message, and counts headBytes meanwhile. key is the message's first
	// key, or its beginning. A second call corrects the size. Once ctx has ended, Await takes nothing.
	Await(ctx context.Context, key []byte, bytes, headBytes int) error
	// Keep reduces what Await has taken to the size of the decoded message.
	Keep(bytes int)
	// Release gives everything back.
	Release()
}

const (
	// firstReadBytes is the size with which the buffer for a message of unknown length begins.
	firstReadBytes = 512
	// bufferGrowth is the factor by which a full buffer grows.
	bufferGrowth = 4
	// headBytes is how much of a message is read without a claim. The rest waits in the network until there is memory for it.
	headBytes = 16 << 10
	// connectionBytes estimates the memory of a request that waits, without its text.
	connectionBytes = 32 << 10
	// textCopies is the memory of a text while it is read and decoded, in multiples of its length.
	textCopies = 4
	// objectBytes estimates the memory of a decoded object without its contents.
	objectBytes = 256
)

// errTooManyOps means that a transaction is not decoded, because it would be refused.
var errTooManyOps = errors.New(rpctypes.ErrorDesc(rpctypes.ErrGRPCTooManyOps))

// A body splits the body of a request into messages, which may be an endless stream. It limits and counts the memory of each.
// It is not safe for concurrent use.
type body struct {
	io.ReadCloser
	ctx context.Context //nolint:containedctx // It is the request's.
	// fail ends the request with an error for the client.
	fail  context.CancelCauseFunc
	claim Claim
	// evictor ends the request if its client stops sending a message that has a claim.
	evictor *evictor
	// maxBytes is the length of the longest message.
	maxBytes int
	// maxObjects limits the objects in a message, unless it is 0.
	maxObjects int
	// length is the length that the client has announced. It is not positive if that is unknown.
	length int64
	// isStream is set if the body holds a stream of requests.
	isStream bool

	// rest has been read, and belongs to later messages.
	rest []byte
	// err is the error that has ended the reading.
	err error
}

// Read implements io.Reader. The handlers use it only to skip what follows their message, and it spares them a long rest.
func (b *body) Read(p []byte) (int, error) {
	if b.maxBytes <= 0 {
		return 0, errTooLargeJSON
	}
	n, err := b.ReadCloser.Read(p)
	b.maxBytes -= n
	return n, err
}

// next passes the next message to decode, with the error that has cut it short. The claim then counts the decoded message,
// until the following call.
func (b *body) next(decode func(text []byte, readErr error) error) (err error) {
	b.claim.Release()
	defer func() {
		if err != nil {
			b.claim.Release()
		}
	}()
	var s scanner
	text, isClaimed, err := b.read(&s)
	switch {
	case err != nil:
		return err
	case !s.isComplete:
		return decode(text, b.err)
	case b.maxObjects > 0 && s.numObjects > b.maxObjects:
		return errTooManyOps
	}
	objectsBytes := s.numObjects * objectBytes
	if isClaimed || objectsBytes > headBytes {
		if err := b.await(text, textCopies*len(text)+objectsBytes); err != nil {
			return err
		}
	}
	defer b.claim.Keep(len(text) + objectsBytes)
	return decode(text, nil)
}

// read reads until s has found the end of a message, or b.err is set.
func (b *body) read(s *scanner) (text []byte, isClaimed bool, err error) {
	defer b.evictor.end()
	limit := b.maxBytes
	if b.length > 0 {
		limit = int(min(b.length+1, int64(limit))) // One more byte finds the end.
	}
	text = b.rest
	b.rest = nil
	for s.scan(text); !s.isComplete && b.err == nil; s.scan(text) {
		before := len(text)
		if before >= limit {
			return nil, false, errTooLargeJSON
		}
		if before >= headBytes && !isClaimed {
			if err := b.await(text, textCopies*limit); err != nil {
				return nil, false, err
			}
			isClaimed = true
			b.evictor.begin()
		}
		text = b.grow(text, limit, isClaimed)
		end := min(cap(text), limit)
		if b.isStream {
			end = min(end, before+headBytes) // No claim counts what is read ahead.
		}
		var n int
		n, b.err = b.ReadCloser.Read(text[before:end])
		if text = text[:before+n]; isClaimed && len(text)/headBytes > before/headBytes {
			b.evictor.begin()
		}
	}
	b.rest = text[s.at:]
	if cap(text) > firstReadBytes && (isClaimed || len(b.rest) < firstReadBytes) {
		b.rest = append([]byte(nil), b.rest...) // An idle stream must not keep the buffer of a long message.
	}
	return text[:s.at], isClaimed, nil
}

// grow makes room in a full buffer. A client cannot take memory by merely announcing a length.
func (b *body) grow(text []byte, limit int, isClaimed bool) []byte {
	if len(text) < cap(text) {
		return text
	}
	size := max(bufferGrowth*len(text), firstReadBytes)
	switch {
	case !isClaimed:
		size = min(size, headBytes)
	case b.length > 0:
		size = limit
	}
	return slices.Grow(text, min(size, limit)-len(text))
}

// await waits for the memory of the message that begins with text.
func (b *body) await(text []byte, bytes int) error {
	err := b.claim.Await(b.ctx, peekKey(text), bytes, connectionBytes+len(text))
	if err != nil {
		b.fail(err)
	}
	return err
}

// maxPeekBytes is the part of a message in which peekKey looks.
const maxPeekBytes = 1 << 10

// peekKey returns the first key of a message, or its beginning, or nil.
func peekKey(text []byte) []byte {
	_, rest, _ := bytes.Cut(text[:min(len(text), maxPeekBytes)], []byte(`"key"`))
	p := parser{rest}
	if !p.take(":") {
		return nil
	}
	encoded, _ := p.quoted()
	key, _ := base64.StdEncoding.AppendDecode(nil, encoded) // The decoder returns what precedes an error.
	return key
}

// A scanner finds the end of a JSON value that arrives in pieces. It checks no syntax.
type scanner struct {
	// at is the length of the text that has been scanned.
	at int
	// depth is the number of open objects and arrays.
	depth      int
	numObjects int
	isInString bool
	isComplete bool
}

// scan continues in a text that may have grown since the last call.
func (s *scanner) scan(text []byte) {
	for s.at < len(text) && !s.isComplete {
		if s.isInString {
			s.scanString(text)
			continue
		}
		c := text[s.at]
		s.at++
		switch c {
		case ' ', '\t', '\r', '\n':
		case '"':
			s.isInString = true
		case '{':
			s.numObjects++
			s.depth++
		case '[':
			s.depth++
		case '}', ']':
			s.depth--
			s.isComplete = s.depth <= 0
		default:
			if s.depth == 0 { // This is no message. The decoder needs the text only for its error.
				s.at = len(text)
				s.isComplete = true
			}
		}
	}
}

// scanString skips to the next quote.
func (s *scanner) scanString(text []byte) {
	n := bytes.IndexByte(text[s.at:], '"')
	if n < 0 {
		s.at = len(text)
		return
	}
	content := text[:s.at+n]
	s.at += n + 1
	numBackslashes := len(content) - len(bytes.TrimRight(content, `\`))
	s.isInString = numBackslashes%2 == 1
	s.isComplete = !s.isInString && s.depth == 0
}
