package s3

import (
	"bytes"
	"encoding/xml"
	"errors"
	"io"
	"net/http"
	"syscall"
)

// maxXMLResponseBytes limits the size of an XML response. A page of a listing takes up to about a megabyte.
const maxXMLResponseBytes = 64 << 20

// xmlCheckTransport is a RoundTripper that detects failures hidden behind status 200: an XML body that is truncated or
// reports an error. It changes the status to 500, so that minio-go retries. With status 200, minio-go would accept an
// incomplete listing as complete.
type xmlCheckTransport struct{ http.RoundTripper }

func (t xmlCheckTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	for attempt := 1; ; attempt++ {
		answer, err := t.try(r)
		// If the connection breaks, minio-go retries every request except the lookup of the bucket's region. So retry
		// that lookup here.
		broken := errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, syscall.ECONNRESET)
		if !broken || attempt == maxAttempts || !r.URL.Query().Has("location") {
			return answer, err
		}
	}
}

func (t xmlCheckTransport) try(r *http.Request) (*http.Response, error) {
	answer, err := t.RoundTripper.RoundTrip(r)
	query := r.URL.Query()
	isDocument := query.Has("list-type") || query.Has("location") || query.Has("uploads") || r.Method == http.MethodPost
	if err != nil || !isDocument || answer.StatusCode != http.StatusOK {
		return answer, err
	}
	body, err := io.ReadAll(io.LimitReader(answer.Body, maxXMLResponseBytes))
	if err = errors.Join(err, answer.Body.Close()); err != nil {
		return nil, err
	}
	answer.Body = io.NopCloser(bytes.NewReader(body))
	var document struct{ XMLName xml.Name }
	if xml.Unmarshal(body, &document) != nil || document.XMLName.Local == "Error" {
		answer.StatusCode = http.StatusInternalServerError
		answer.Status = "500 Internal Server Error"
	}
	return answer, nil
}
