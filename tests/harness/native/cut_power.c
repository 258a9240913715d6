/* Simulates a power loss: shuts down the file system at a path without flushing it. All I/O on it
 * fails with EIO until it is remounted. Supported by ext4 and XFS. */
#include <fcntl.h>
#include <stdint.h>
#include <stdio.h>
#include <sys/ioctl.h>

#define GOING_DOWN _IOR('X', 125, uint32_t)
#define WITHOUT_LOG 2

int main(int argc, char **argv) {
    uint32_t how = WITHOUT_LOG;
    int fd = argc == 2 ? open(argv[1], O_RDONLY | O_DIRECTORY) : -1;
    if (fd < 0 || ioctl(fd, GOING_DOWN, &how) != 0) {
        perror("cut_power");
        return 1;
    }
    return 0;
}
