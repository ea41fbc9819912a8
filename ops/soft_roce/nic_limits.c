/* Gives any RDMA device the limits of a smaller NIC; see nic_limits.py.
 *
 * This is an audit library (rtld-audit(7)), because data nodes find libibverbs' functions with
 * dlsym, which LD_PRELOAD does not affect. It has no libc and so cannot set errno: a request beyond
 * a limit is enlarged until the real driver refuses it.
 */
#define _GNU_SOURCE
#include <link.h>
#include <stdint.h>

/* Offsets in the structures of libibverbs' stable interface. */
#define FIELD(structure, offset) (*(uint32_t *)((char *)(structure) + (offset)))
#define DEVICE_MAX_MR_SIZE(attributes) (*(uint64_t *)((char *)(attributes) + 80))
#define DEVICE_MAX_SGE(attributes) FIELD(attributes, 120)
#define DEVICE_MAX_SGE_RD(attributes) FIELD(attributes, 124)
#define DEVICE_MAX_SRQ(attributes) FIELD(attributes, 212)
#define DEVICE_MAX_SRQ_WR(attributes) FIELD(attributes, 216)
#define QP_MAX_SEND_SGE(attributes) FIELD(attributes, 40)
#define QP_MAX_INLINE_DATA(attributes) FIELD(attributes, 48)
#define SRQ_MAX_WR(attributes) FIELD(attributes, 8)
#define TOO_MANY (1u << 30)

static int (*real_query_device)(void *, void *);
static void *(*real_create_qp)(void *, void *);
static void *(*real_create_srq)(void *, void *);
static void *(*real_reg_mr_iova2)(void *, void *, uint64_t, uint64_t, unsigned int);

static int query_device(void *context, void *attributes) {
    int result = real_query_device(context, attributes);
    DEVICE_MAX_SGE(attributes) = DEVICE_MAX_SGE_RD(attributes) = SGE_MAX;
    DEVICE_MAX_MR_SIZE(attributes) = REGION_BYTES_MAX;
    if (!HAS_SRQ)
        DEVICE_MAX_SRQ(attributes) = DEVICE_MAX_SRQ_WR(attributes) = 0;
    return result;
}

static void *create_qp(void *domain, void *attributes) {
    if (QP_MAX_INLINE_DATA(attributes) > INLINE_BYTES_MAX || QP_MAX_SEND_SGE(attributes) > SGE_MAX)
        QP_MAX_SEND_SGE(attributes) = TOO_MANY;
    return real_create_qp(domain, attributes);
}

static void *create_srq(void *domain, void *attributes) {
    if (!HAS_SRQ)
        SRQ_MAX_WR(attributes) = TOO_MANY;
    return real_create_srq(domain, attributes);
}

/* A range that wraps around gets EINVAL, which is what drivers return beyond max_mr_size. */
static void *reg_mr_iova2(void *domain, void *start, uint64_t bytes, uint64_t iova,
                          unsigned int access) {
    return real_reg_mr_iova2(domain, start, bytes > REGION_BYTES_MAX ? UINT64_MAX : bytes, iova,
                             access);
}

static int equal(const char *one, const char *other) {
    while (*one && *one == *other)
        one++, other++;
    return *one == *other;
}

unsigned int la_version(unsigned int version) { return version; }

unsigned int la_objopen(struct link_map *map, Lmid_t space, uintptr_t *cookie) {
    return LA_FLG_BINDFROM | LA_FLG_BINDTO;
}

#define WRAP(function)                              \
    if (equal(name, "ibv_" #function)) {            \
        real_##function = (void *)symbol->st_value; \
        return (uintptr_t)function;                 \
    }

uintptr_t la_symbind64(Elf64_Sym *symbol, unsigned int index, uintptr_t *from, uintptr_t *to,
                       unsigned int *flags, const char *name) {
    WRAP(query_device)
    WRAP(create_qp)
    WRAP(create_srq)
    WRAP(reg_mr_iova2)
    return symbol->st_value;
}
