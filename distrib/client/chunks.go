package client

import "github.com/cambiumdb/cambium/distrib/api"

// chunkAssembler reassembles responses that arrive in chunks. Its keys are request IDs.
type chunkAssembler map[uint64]*partialResponse

type partialResponse struct {
	data  []byte // the bytes received so far
	total int    // the size of the complete response
}

// maxPreallocBytes limits the memory that is allocated for a response before its bytes arrive.
const maxPreallocBytes = 16 << 20

// add appends the next chunk of the response to request id. After the last chunk it returns the
// encoded response, and before that it returns nil.
func (a chunkAssembler) add(id uint64, chunk *api.Chunk) (complete []byte, err error) {
	data, remaining := chunk.GetData(), chunk.GetRemaining()
	if len(data) == 0 || remaining > api.MaxResponseBytes {
		return nil, errMalformedResponse
	}
	p := a[id]
	if p == nil {
		total := len(data) + int(remaining)
		p = &partialResponse{total: total, data: make([]byte, 0, min(total, maxPreallocBytes))}
		a[id] = p
	}
	p.data = append(p.data, data...)
	if len(p.data)+int(remaining) != p.total || p.total > api.MaxResponseBytes {
		return nil, errMalformedResponse
	}
	if remaining > 0 {
		return nil, nil
	}
	delete(a, id)
	return p.data, nil
}
